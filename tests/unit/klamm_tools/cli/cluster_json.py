"""Writes the cluster.json of a local cluster with arbitrary nodes."""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

from klamm_tools.local_cluster.processes import cluster_file

Nodes = Iterable[Mapping[str, object]]


def write_cluster_json(directory: Path, controllers: Nodes, brokers: Nodes = ()) -> None:
    """Write the file for a cluster without faults or events. Each node has the file's keys, except
    for `paused`."""
    data = {
        "cluster_id": "c",
        "controllers": [{**node, "paused": False} for node in controllers],
        "brokers": [{**node, "paused": False} for node in brokers],
        "can_cut": False,
        "cuts": [],
        "cut_links": [],
        "node_events": [],
    }
    (directory / cluster_file.NAME).write_text(json.dumps(data))
