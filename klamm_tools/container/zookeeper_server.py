"""Stands in for a ZooKeeper container: runs a controller and listens on ZooKeeper's client port.

    DIRECTORY/controller    the controller's data directory
    DIRECTORY/chroot        the path in the first broker's zookeeper.connect

The containers in an ensemble share state only through the metadata log.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.common.errors import KlammError, StartError
from klamm.common.ids import random_cluster_id
from klamm.config.load import META_PROPERTIES, read_file
from klamm.config.settings import Problems, resolve
from klamm.config.sources import ConfigEntry
from klamm.net.unauthenticated import UnauthenticatedConnections, UnauthenticatedStream
from klamm.storage.checkpoint import write_atomically
from klamm.storage.files import SystemFiles
from klamm.telemetry.logs import logger
from klamm_tools import server
from klamm_tools.container import membership, zookeeper_client
from klamm_tools.container.configuration import DEFAULT_ORIGIN
from klamm_tools.container.membership import (
    COMMAND,
    FIRST_BROKER_KEYS,
    MESSAGE_BYTES_MAX,
    Request,
    Response,
)
from klamm_tools.container.plan import DEFAULT_CLUSTER_ID, ZooKeeperPlan, node_environment

if TYPE_CHECKING:
    from klamm_tools.container.own_controller import OwnController

FIRST_BROKER_ID = 1_001
"""The first id for brokers without broker.id, as with ZooKeeper."""

REQUEST_TIMEOUT_S = 5.0
CONNECTIONS_MAX = 256

NOT_SERVING = (
    "This ZooKeeper instance is not currently serving requests: "
    "this Klamm controller cannot vote yet\n"
)
"""Every response to `srvr` must contain "controller", or brokers take this server for a real
ZooKeeper and stop."""

_log = logger(__name__)


class ZooKeeperServer:
    """One member of the ensemble."""

    def __init__(self, plan: ZooKeeperPlan, has_topics: Callable[[], bool]) -> None:
        """
        Args:
            has_topics: Tells whether the node that the container runs until `cluster_requested`
                has any topics.

        Raises:
            StartError: The directory cannot be read.
        """
        self.cluster_requested = asyncio.Event()
        """Set once a broker has asked for a cluster."""
        self._ensemble = plan.ensemble
        self._own_settings = plan.settings
        self._has_topics = has_topics
        self._other_members = [
            member for member in plan.ensemble.members if member != plan.ensemble.local_member
        ]
        self._chroot_file = Path(plan.ensemble.directory, "chroot")
        self._data_dir = Path(plan.ensemble.directory, "controller")
        meta = self._data_dir / META_PROPERTIES
        meta_properties = (
            {entry.key: entry.text for entry in read_file(meta)} if meta.exists() else {}
        )
        # Several members need the same id, and cannot ask each other.
        new_cluster_id = DEFAULT_CLUSTER_ID if self._other_members else random_cluster_id()
        self._cluster_id = meta_properties.get("cluster.id", new_cluster_id)
        self._controller: OwnController | None = None
        self._lock = asyncio.Lock()
        self._last_broker_id = 0
        self._connections = UnauthenticatedConnections(CONNECTIONS_MAX)
        self._request_slots = asyncio.Semaphore(CONNECTIONS_MAX)
        """Limits the requests that wait for the controller. They keep waiting even if their client
        has left."""
        self._has_refused_client = False

    def _settings(self) -> tuple[ConfigEntry, ...]:
        local_member = self._ensemble.local_member
        members = self._ensemble.members
        http_port = resolve(self._own_settings, Problems())["klamm.http.port"].value
        keys = {
            "process.roles": "controller",
            "node.id": str(local_member.node_id),
            "cluster.id": self._cluster_id,
            "log.dirs": str(self._data_dir),
            "listeners": f"CONTROLLER://:{local_member.quorum_port}",
            "advertised.listeners": f"CONTROLLER://{local_member.controller}",
            "controller.quorum.voters": ",".join(f"{m.node_id}@{m.controller}" for m in members),
            # A ZooKeeper server that has lost its data copies it from the others automatically.
            "controller.quorum.auto.join.enable": str(bool(self._other_members)).lower(),
            "klamm.quorum.begin.alone": "true",
        }
        if isinstance(http_port, int) and http_port:
            # As in a container with both roles: a broker may run in the same one.
            keys["klamm.http.port"] = str(http_port + 1)
        return (
            *self._own_settings,
            *(ConfigEntry(key, text, DEFAULT_ORIGIN) for key, text in keys.items()),
        )

    async def run(self, stop: asyncio.Event, environment: Mapping[str, str]) -> int:
        """Run the controller until `stop` is set, or it fails. Returns the exit code.

        Raises:
            StartError: The configuration is invalid.
        """
        # Imported here, since a container without settings may never need gRPC, which takes 20 MB.
        from klamm_tools.container.own_controller import OwnController

        settings = self._settings()
        commands = server.commands(settings)
        self._controller = OwnController(self._ensemble.local_member.quorum_port)
        try:
            return await server.run(commands, stop, node_environment(environment, settings))
        finally:
            await self._controller.close()

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Answer requests during the block.

        Raises:
            StartError: The port cannot be used.
        """
        port = self._ensemble.client_port
        protocol = partial(UnauthenticatedStream, self._connections, self._serve, MESSAGE_BYTES_MAX)
        try:
            listener = await asyncio.get_running_loop().create_server(protocol, None, port)
        except OSError as error:
            raise StartError(
                f"ZooKeeper's port {port} cannot be used: {error.strerror}; choose another."
            ) from error
        with closing(listener):
            yield

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, ValueError, asyncio.CancelledError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                command = await reader.readexactly(len(COMMAND))
                line = await reader.readline() if command == COMMAND else b""
                if self._request_slots.locked():
                    return
                async with self._request_slots:
                    if command == COMMAND:
                        request = membership.decode(Request, line)
                        writer.write(membership.encode(await self._respond(request)))
                    else:
                        writer.write((await self._respond_to_four_letter_word(command)).encode())

    async def _respond(self, request: Request) -> Response:
        response = Response(cluster_id=self._cluster_id)
        if not request.starts or request.cluster_id not in ("", self._cluster_id):
            return response
        if self._controller is None:
            if self.cluster_requested.is_set() or not self._has_topics():
                self.cluster_requested.set()
                return response
            why = "is a separate cluster with its own topics: set ZOOKEEPER_CLIENT_PORT=2181 there"
            return replace(response, refusal=why)
        with suppress(KlammError):  # There is no leader yet, and the broker asks again.
            return await self._admit(request, response, self._controller)
        return response

    async def _admit(
        self, request: Request, response: Response, controller: "OwnController"
    ) -> Response:
        own_settings = membership.controllers_settings(self._own_settings)
        brokers = await controller.brokers()
        keys = (FIRST_BROKER_KEYS & request.settings.keys()) - own_settings.keys()
        async with self._lock:
            if not brokers and not self._chroot_file.exists():
                await controller.set_cluster_wide_configs(
                    {key: request.settings[key] for key in keys}
                )
                write_atomically(SystemFiles(), self._chroot_file, request.chroot.encode())
        if self._chroot_file.exists() and (path := self._chroot_file.read_text()) != request.chroot:
            why = "use that path, or give each cluster its own ZooKeeper service"
            return replace(response, refusal=f"has its cluster at {path or '/'}: {why}")
        members = self._ensemble.members
        cluster_wide = await controller.cluster_wide_configs()
        if request.needs_id:
            # Each member has ids of its own, so that two never issue the same one.
            lowest_free_id = max(FIRST_BROKER_ID - 1, self._last_broker_id, *brokers) + 1
            first_own_id = FIRST_BROKER_ID + members.index(self._ensemble.local_member)
            self._last_broker_id = lowest_free_id + (first_own_id - lowest_free_id) % len(members)
        return replace(
            response,
            controllers=[member.controller for member in members],
            own_port=self._ensemble.local_member.quorum_port,
            settings=own_settings
            | {key: cluster_wide[key] for key in FIRST_BROKER_KEYS & cluster_wide.keys()},
            is_confluents=self._ensemble.is_confluents,
            broker_id=self._last_broker_id if request.needs_id else -1,
        )

    async def _respond_to_four_letter_word(self, command: bytes) -> str:
        """The lines of ZooKeeper's responses that health checks look for."""
        if command == b"ruok":
            return "imok" if await self._is_alive() else ""
        if command in (b"srvr", b"stat", b"mntr", b"isro"):
            if not (mode := await self._mode()):
                return NOT_SERVING
            version = "none, a Klamm controller replaces it"
            if command == b"mntr":
                return f"zk_version\t{version}\nzk_server_state\t{mode}\n"
            return "rw" if command == b"isro" else f"Zookeeper version: {version}\nMode: {mode}\n"
        if command.isalpha():
            return (
                f"{command.decode()} is not supported: Klamm supports ruok, isro, srvr, stat and "
                "mntr.\n"
            )
        if not self._has_refused_client:
            self._has_refused_client = True
            _log.warning(
                "rejecting a ZooKeeper client: Klamm has no znodes. Point the client at the "
                "brokers, with --bootstrap-server instead of --zookeeper"
            )
        return ""

    async def _is_alive(self) -> bool:
        """Liveness probes send `ruok`, and a restart would not bring a lost majority back."""
        if self._controller is not None and await self._controller.has_lost_leader():
            return True
        return bool(await self._mode()) or await self._waits_for_others()

    async def _mode(self) -> str:
        """standalone, leader or follower; empty unless the controller has a vote and a leader."""
        if self._controller is None:  # Its own node runs until a broker asks, which may wait.
            return "" if self._other_members else "standalone"
        leader = await self._controller.leader_if_ready()
        if leader is None:
            return ""
        if not self._other_members:
            return "standalone"
        return "leader" if leader == self._ensemble.local_member.node_id else "follower"

    async def _waits_for_others(self) -> bool:
        """Whether another member is not running. Compose may start that member only once this one
        is healthy, and this one may be unable to vote without it."""
        probes = (
            zookeeper_client.is_open(member.host, member.quorum_port)
            for member in self._other_members
        )
        return not all(await asyncio.gather(*probes))
