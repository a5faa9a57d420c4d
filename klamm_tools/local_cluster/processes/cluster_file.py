"""Reads and writes DIR/cluster.json, which lists a local cluster's addresses and process ids."""

import json
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

from klamm.common.errors import CommandError
from klamm.common.private_files import replace_file
from klamm.quorum_status.status import LocalController, LocalControllers, Process, name_of
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind
from klamm_tools.local_cluster.processes.layout import (
    ClusterLayout,
    NodeKind,
    NodeLayout,
    controller_id,
    controller_name,
)

NAME = "cluster.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeEntry:
    """A node in the file."""

    name: str
    node_id: int
    pid: int | None
    paused: bool
    address: str
    rack: str | None = None

    @property
    def state(self) -> Process:
        if self.pid is None:
            return Process.DOWN
        return Process.PAUSED if self.paused else Process.RUNNING


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFile:
    """The content of the file."""

    cluster_id: str
    events: tuple[NodeEvent, ...]
    """The latest events, oldest first."""
    controllers: tuple[NodeEntry, ...]
    brokers: tuple[NodeEntry, ...]
    can_cut: bool
    """Whether the cluster has a simulated network, in which nodes can be cut off."""
    cuts: tuple[str, ...]
    """The current network partitions, in words."""
    cut_links: frozenset[frozenset[str]]
    """The links that the cuts interrupt, as pairs of a node's name and a controller's."""

    @property
    def nodes(self) -> tuple[NodeEntry, ...]:
        return (*self.controllers, *self.brokers)

    @property
    def bootstrap_servers(self) -> str:
        return ",".join(broker.address for broker in self.brokers)

    def node(self, name: str) -> NodeEntry:
        """Find a node by its name, or by its kind and node.id, such as `controller-101`.

        Raises:
            CommandError: There is no such node.
        """
        by_id = {f"controller-{controller.node_id}": controller for controller in self.controllers}
        by_name = {node.name: node for node in self.nodes}
        entry = (by_id | by_name).get(name)
        if entry is None:
            raise CommandError(f"Unknown node {name}; the nodes are {', '.join(by_name)}.")
        return entry


def write(
    layout: ClusterLayout,
    pids: Mapping[str, int | None],
    paused: Collection[str] = (),
    events: Iterable[NodeEvent] = (),
    *,
    can_cut: bool = False,
    cuts: Iterable[str] = (),
    cut_links: Iterable[frozenset[str]] = (),
) -> None:
    """Write the file. `pids` maps node names to process ids, and `paused` names the paused nodes.
    See `ClusterFile` for the rest."""

    def process(node: NodeLayout) -> dict[str, object]:
        return {"id": node.node_id, "pid": pids.get(node.name), "paused": node.name in paused}

    data = {
        "cluster_id": layout.cluster_id,
        "bootstrap_servers": layout.bootstrap_servers,
        "controllers": [
            {**process(controller), "grpc": controller.address} for controller in layout.controllers
        ],
        "brokers": [
            {**process(broker), "kafka": broker.address, "rack": broker.rack}
            for broker in layout.brokers
        ],
        "can_cut": can_cut,
        "cuts": list(cuts),
        "cut_links": sorted(map(sorted, cut_links)),
        "node_events": [event._asdict() for event in events],
    }
    replace_file(layout.directory / NAME, json.dumps(data, indent=2) + "\n")


def read(directory: Path) -> ClusterFile:
    """Read DIR/cluster.json. The pids of processes that have exited are dropped, because nobody
    updates the file if `klamm up` is killed.

    Raises:
        CommandError: The file is missing or invalid.
    """
    path = directory / NAME
    try:
        data: dict[str, Any] = json.loads(path.read_bytes())
        return ClusterFile(
            cluster_id=data["cluster_id"],
            can_cut=data.get("can_cut", False),  # The earliest files of format 1 lack this key.
            cuts=tuple(data["cuts"]),
            cut_links=frozenset(map(frozenset, data["cut_links"])),
            events=tuple(map(_node_event, data["node_events"])),
            controllers=tuple(
                NodeEntry(
                    name=controller_name(controller["id"]),
                    node_id=controller["id"],
                    pid=_pid_if_alive(controller["pid"]),
                    paused=controller["paused"],
                    address=controller["grpc"],
                )
                for controller in data["controllers"]
            ),
            brokers=tuple(
                NodeEntry(
                    name=f"broker-{broker['id']}",
                    node_id=broker["id"],
                    pid=_pid_if_alive(broker["pid"]),
                    paused=broker["paused"],
                    address=broker["kafka"],
                    rack=broker["rack"],
                )
                for broker in data["brokers"]
            ),
        )
    except FileNotFoundError as error:
        raise CommandError(f"{directory} does not hold a cluster: it has no {NAME}.") from error
    except OSError as error:
        raise CommandError(f"Cannot read {path}: {error.strerror}.") from error
    except (ValueError, KeyError, TypeError) as error:
        raise CommandError(f"{path} is not the {NAME} of a Klamm cluster.") from error


def controller_label(node_id: int, directory: Path | None) -> str:
    """The name of a controller, for use in a sentence; see `name_of`.

    Raises:
        CommandError: The local cluster does not exist any more.
    """
    return name_of(node_id, local_controllers(directory))


def controller_labels(directory: Path | None) -> Callable[[int], str]:
    """`controller_label` for one cluster. It reads the file only once for each controller."""
    return lru_cache(partial(controller_label, directory=directory))


def controller_names(directory: Path | None) -> list[str]:
    """The names of a local cluster's controllers; nothing without a directory.

    Raises:
        CommandError: The local cluster does not exist any more.
    """
    return [] if directory is None else [node.name for node in read(directory).controllers]


def local_controllers(directory: Path | None) -> LocalControllers | None:
    """The processes and cuts of a local cluster's controllers; None without a directory.

    Raises:
        CommandError: The local cluster does not exist any more.
    """
    if directory is None:
        return None
    cluster = read(directory)
    controllers = tuple(
        LocalController(id=node.node_id, name=node.name, address=node.address, process=node.state)
        for node in cluster.controllers
    )
    present = {controller.id for controller in controllers}
    removed = {
        node_id: controller_name(node_id)
        for node_id in used_controller_ids(directory)
        if node_id not in present
    }
    return LocalControllers(controllers, cluster.cut_links, cluster.cuts, removed)


def used_controller_ids(directory: Path) -> set[int]:
    """The ids of a local cluster's controllers, including removed ones, whose directories are
    kept."""
    ids = (controller_id(path.name) for path in directory.glob(f"{NodeKind.CONTROLLER.value}-*"))
    return {node_id for node_id in ids if node_id is not None}


def node_events(directory: Path | None) -> tuple[NodeEvent, ...]:
    """What has happened to the nodes of a local cluster; nothing without a directory.

    Raises:
        CommandError: The local cluster does not exist any more.
    """
    return () if directory is None else read(directory).events


def _node_event(data: Mapping[str, Any]) -> NodeEvent:
    return NodeEvent(
        at_ms=data["at_ms"],
        node=data["node"],
        kind=NodeEventKind(data["kind"]),
        peers=tuple(data["peers"]),
        other_side=data["other_side"],
    )


def _pid_if_alive(pid: int | None) -> int | None:
    try:
        if pid is not None:
            os.kill(pid, 0)
    except ProcessLookupError:
        return None
    except PermissionError:
        pass  # The process exists, and belongs to another user.
    return pid
