"""Adds a local cluster's node names and node events to its history."""

from functools import partial
from pathlib import Path

from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.history.reader import Reader
from klamm_tools.admin_client.history.state import History
from klamm_tools.admin_client.history.wording import Wording
from klamm_tools.local_cluster.processes import cluster_file


def open_history(
    controllers: ControllerApi, directory: Path | None, timeout_ms: int
) -> tuple[Reader, Wording]:
    """Create a history reader and its wording. `directory` is None unless the cluster is local.

    Raises:
        CommandError: The local cluster no longer exists.
    """
    controller_name = cluster_file.controller_labels(directory)
    history = History(controller_name, cluster_file.controller_names(directory))
    node_events = partial(cluster_file.node_events, directory)
    return Reader(controllers, history, timeout_ms, node_events), Wording(controller_name)
