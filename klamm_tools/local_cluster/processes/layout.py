"""Defines the names, ports, directories and configuration of a local cluster's nodes."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from pathlib import Path
from typing import Any

from klamm.config.broker_keys import RACK_AWARE
from klamm.config.listeners import format_address
from klamm.config.node import log_dir_key
from klamm.metadata.replication import SAFE_REPLICATION_FACTOR
from klamm_tools.local_cluster.processes import credentials

CONTROLLERS_MAX = 9
BROKERS_MAX = 100
CONTROLLER_IDS_ABOVE = 100
"""The node.id of controller-1 is 101, because Kafka requires different ids for all controllers and
brokers."""
HOST = "127.0.0.1"
RACKS = 3
"""Brokers are assigned to this many racks in turn, so that replicas can be spread across racks."""

COORDINATOR_PARTITIONS = "3"
"""The partition count of each internal topic. They are recreated for the first group or
transactional id after each reset, and 50 partitions would take ten times as long."""


class NodeKind(Enum):
    CONTROLLER = "controller"
    BROKER = "broker"


def controller_name(node_id: int) -> str:
    """The name of a local cluster's controller: `controller-1` for the id 101."""
    return f"{NodeKind.CONTROLLER.value}-{node_id - CONTROLLER_IDS_ABOVE}"


def controller_id(name: str) -> int | None:
    """The id of a local cluster's controller; None if `name` is not such a name."""
    kind, _, number = name.partition("-")
    if kind != NodeKind.CONTROLLER.value or not number.isdecimal() or not number.isascii():
        return None
    return CONTROLLER_IDS_ABOVE + int(number)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeLayout:
    kind: NodeKind
    node_id: int
    port: int
    """The port of a controller's gRPC server, or of a broker's Kafka listener."""
    http_port: int
    """The port for /metrics, /livez and /readyz."""

    @property
    def name(self) -> str:
        if self.kind is NodeKind.CONTROLLER:
            return controller_name(self.node_id)
        return f"{self.kind.value}-{self.node_id}"

    @property
    def address(self) -> str:
        return format_address(HOST, self.port)

    @property
    def http_address(self) -> str:
        return format_address(HOST, self.http_port)

    @property
    def rack(self) -> str | None:
        if self.kind is NodeKind.CONTROLLER:
            return None
        return f"rack-{(self.node_id - 1) % RACKS + 1}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterLayout:
    directory: Path
    cluster_id: str
    controllers: tuple[NodeLayout, ...]
    brokers: tuple[NodeLayout, ...]
    overrides: Mapping[str, str] = field(default_factory=dict)
    """Config keys for every node. They override those of the layout."""
    controllers_changed: bool = False
    """Whether controllers were added or removed since the first start, so that only the log knows
    the voters."""
    secure: bool = False
    """All ports use TLS, and ACLs are enforced; see `credentials`."""
    faults_socket: Path | None = None
    """See `FaultService`. The path is new after each start."""
    advertised_host: str | None = None
    """The name by which clients on other machines find the brokers; None if there are none."""

    @property
    def nodes(self) -> tuple[NodeLayout, ...]:
        return (*self.controllers, *self.brokers)

    @property
    def bootstrap_servers(self) -> str:
        return ",".join(broker.address for broker in self.brokers)

    def log_file(self, node: NodeLayout) -> Path:
        return self.directory / "logs" / f"{node.name}.log"

    def properties_file(self, node: NodeLayout) -> Path:
        return self.directory / node.name / "server.properties"

    def properties(self, node: NodeLayout) -> str:
        """The content of the node's configuration file."""
        keys = {**self._keys(node), **self.overrides}
        head = f"# {node.name} of a local cluster. Overwritten at each start of the cluster.\n"
        return head + "".join(f"{key}={_escape(value)}\n" for key, value in keys.items())

    def _keys(self, node: NodeLayout) -> dict[str, str]:
        listener = "SSL" if self.secure else "PLAINTEXT"
        if node.kind is NodeKind.CONTROLLER:
            listener = "CONTROLLER"
        data = str(self.directory / node.name / "data")
        replicas = str(min(SAFE_REPLICATION_FACTOR, len(self.brokers)))
        keys = {
            "process.roles": node.kind.value,
            "node.id": str(node.node_id),
            "cluster.id": self.cluster_id,
            "listeners": f"{listener}://{node.address}",
            "controller.listener.names": "CONTROLLER",
            **self._quorum_keys(node),
            log_dir_key(data): data,
            "klamm.http.host": HOST,
            "klamm.http.port": str(node.http_port),
            # Without these, a client that connects before all brokers have registered would get
            # topics with fewer replicas.
            "default.replication.factor": replicas,
            "offsets.topic.replication.factor": replicas,
            "transaction.state.log.replication.factor": replicas,
            "offsets.topic.num.partitions": COORDINATOR_PARTITIONS,
            "transaction.state.log.num.partitions": COORDINATOR_PARTITIONS,
            "transaction.abort.timed.out.transaction.cleanup.interval.ms": "1000",
            # Brokers must not give up before the cluster's startup deadline.
            "initial.broker.registration.timeout.ms": "300000",
            "group.initial.rebalance.delay.ms": "0",
            "group.min.session.timeout.ms": "100",  # For quick tests of timeouts.
            # Many clients may connect at once; those that find the queue full retry after 1 s.
            "socket.listen.backlog.size": "1000",
            "group.consumer.heartbeat.interval.ms": "500",
            "group.consumer.min.heartbeat.interval.ms": "1",
            "group.consumer.min.session.timeout.ms": "1",
            "group.share.heartbeat.interval.ms": "500",
            "group.share.min.heartbeat.interval.ms": "1",
            "group.share.min.session.timeout.ms": "1",
            "group.share.min.record.lock.duration.ms": "1000",
            "leader.imbalance.check.interval.seconds": "30",
        }
        if self.secure:
            keys |= credentials.node_keys(self.directory, node.name)
        if node.rack is not None:
            keys["broker.rack"] = node.rack
            keys["replica.selector.class"] = RACK_AWARE
            if self.advertised_host is not None:
                keys["listeners"] = f"{listener}://:{node.port}"
                address = format_address(self.advertised_host, node.port)
                keys["advertised.listeners"] = f"{listener}://{address}"
            if self.faults_socket is not None:
                keys["klamm.faults.socket"] = str(self.faults_socket)
        return keys

    def _quorum_keys(self, node: NodeLayout) -> dict[str, str]:
        """The keys that name the other controllers. A controller that is added later gets bootstrap
        servers instead of voters, because the voter list changes, and a controller with an empty
        disk must not use an outdated one."""
        others = [controller.address for controller in self.controllers if controller != node]
        if self.controllers_changed and others:
            return {"controller.quorum.bootstrap.servers": ",".join(others)}
        voters = ",".join(
            f"{controller.node_id}@{controller.address}" for controller in self.controllers
        )
        return {"controller.quorum.voters": voters}

    def with_controller(self, node_id: int, port: int, http_port: int) -> "ClusterLayout":
        """Add a controller."""
        new = NodeLayout(kind=NodeKind.CONTROLLER, node_id=node_id, port=port, http_port=http_port)
        controllers = sorted((*self.controllers, new), key=lambda node: node.node_id)
        return replace(self, controllers=tuple(controllers), controllers_changed=True)

    def without_controller(self, name: str) -> "ClusterLayout":
        """Remove a controller."""
        remaining = tuple(controller for controller in self.controllers if controller.name != name)
        return replace(self, controllers=remaining, controllers_changed=True)

    def to_json(self) -> str:
        """Encode the layout for `layout_from_json`."""
        return json.dumps(
            {
                "cluster_id": self.cluster_id,
                "grown": self.controllers_changed,
                "secure": self.secure,
                "controllers": [_node_json(controller) for controller in self.controllers],
                "brokers": [_node_json(broker) for broker in self.brokers],
                "overrides": dict(self.overrides),
            },
            indent=2,
        )


def layout_from_json(
    text: str, directory: Path, overrides: Mapping[str, str] | None = None
) -> ClusterLayout:
    """Read the result of `to_json`. `overrides` are added to the stored ones; an empty value
    removes a key.

    Raises:
        ValueError: This is not a layout.
    """
    try:
        data: dict[str, Any] = json.loads(text)
        stored_overrides = data["overrides"]
        merged = {**stored_overrides, **(overrides or {})}
        return ClusterLayout(
            directory=directory,
            cluster_id=data["cluster_id"],
            controllers=tuple(
                _node(NodeKind.CONTROLLER, controller) for controller in data["controllers"]
            ),
            brokers=tuple(_node(NodeKind.BROKER, broker) for broker in data["brokers"]),
            overrides={
                key: value for key, value in merged.items() if value or key not in stored_overrides
            },
            controllers_changed=bool(data["grown"]),
            secure=bool(data["secure"]),
        )
    except (KeyError, TypeError) as error:
        raise ValueError(f"not a valid cluster layout: {error!r}") from error


def new_layout(
    *,
    directory: Path,
    cluster_id: str,
    controllers: int,
    ports: tuple[int, ...],
    overrides: Mapping[str, str],
    secure: bool = False,
) -> ClusterLayout:
    """A new cluster. The first half of `ports` is for the nodes, the second for their HTTP servers.

    Brokers and controllers get ports alternately, beginning with a broker.
    """
    half = len(ports) // 2
    ids = _interleaved(controllers, half - controllers)
    nodes = tuple(
        NodeLayout(kind=kind, node_id=node_id, port=port, http_port=http_port)
        for (kind, node_id), port, http_port in zip(ids, ports[:half], ports[half:], strict=True)
    )
    return ClusterLayout(
        directory=directory,
        cluster_id=cluster_id,
        controllers=tuple(node for node in nodes if node.kind is NodeKind.CONTROLLER),
        brokers=tuple(node for node in nodes if node.kind is NodeKind.BROKER),
        overrides=overrides,
        secure=secure,
    )


def _interleaved(controllers: int, brokers: int) -> tuple[tuple[NodeKind, int], ...]:
    """The kind and id of each node, in the order of the ports."""
    ordered = sorted(
        [(number, 0, NodeKind.BROKER, number) for number in range(1, brokers + 1)]
        + [
            (number, 1, NodeKind.CONTROLLER, CONTROLLER_IDS_ABOVE + number)
            for number in range(1, controllers + 1)
        ],
        key=lambda node: node[:2],
    )
    return tuple((kind, node_id) for _, _, kind, node_id in ordered)


def _node(kind: NodeKind, data: dict[str, int]) -> NodeLayout:
    return NodeLayout(kind=kind, node_id=data["id"], port=data["port"], http_port=data["http_port"])


def _node_json(node: NodeLayout) -> dict[str, int]:
    return {"id": node.node_id, "port": node.port, "http_port": node.http_port}


def _escape(value: str) -> str:
    return value.replace("\\", "\\\\")
