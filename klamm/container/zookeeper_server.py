"""A container in ZooKeeper's place: answers on its ports, and runs a controller for the brokers.

    DIRECTORY/state.json    the `membership.State`
    DIRECTORY/controller    the controller's data directory

The controller starts when the cluster has begun, and again when a broker has changed its settings.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path

from klamm import server
from klamm.common.config.load import META_PROPERTIES, read_file, read_text
from klamm.common.config.settings import Problems, resolve
from klamm.common.config.sources import Given
from klamm.common.errors import KlammError, StartError
from klamm.common.ids import NO_NODE, random_cluster_id
from klamm.common.log.checkpoint import write_atomically
from klamm.common.log.files import SystemFiles
from klamm.common.node import end, while_running
from klamm.common.telemetry.http import HealthServer, Pages
from klamm.common.telemetry.logs import logger
from klamm.container import membership, zookeeper_client
from klamm.container.configuration import DEFAULT
from klamm.container.membership import COMMAND, MESSAGE_BYTES_MAX, Request, Response, State
from klamm.container.plan import ZooKeeper, node_environment

SHARE_S = 2.0
"""Between two exchanges with the other members if nothing changes."""
REQUEST_TIMEOUT_S = 5.0
CONNECTIONS_MAX = 256
LEADER_TIMEOUT_MS = 1_500
"""How long `srvr` waits for the controller to say who leads."""

NOT_SERVING = "This ZooKeeper instance is not currently serving requests: Klamm has no leader\n"

_log = logger(__name__)


class ZooKeeperServer:
    """One member of the ensemble."""

    def __init__(self, plan: ZooKeeper) -> None:
        """Raises: StartError: The directory cannot be read."""
        self.is_wanted = asyncio.Event()
        """Set once a broker has asked for a cluster."""
        self._ensemble, self._own_settings = plan.ensemble, plan.settings
        self._others = [each for each in plan.ensemble.members if each != plan.ensemble.me]
        self._file = Path(plan.ensemble.directory, "state.json")
        self._meta = Path(plan.ensemble.directory, "controller", META_PROPERTIES)
        self._state = self._load()
        self._has_changed = asyncio.Event()
        self._must_share = asyncio.Event()
        self._silent = [each.host for each in self._others]
        """The members that have not responded in the last exchange."""
        self._running_with: dict[str, str] | None = None
        """The brokers' settings that the controller's process has."""
        self._failure: StartError | None = None
        self._connections = 0
        self._has_refused_client = False

    def _load(self) -> State:
        try:
            text = read_text(self._file) if self._file.exists() else "{}"
            state = membership.decode(State, text.encode())
        except ValueError as error:
            raise StartError(f"{self._file} is damaged, since {error}: remove it.") from error
        if self._meta.exists():
            values = {given.key: given.text for given in read_file(self._meta)}
            return replace(state, cluster_id=values.get("cluster.id", ""))
        # Without its log, a single controller must not begin the same cluster a second time.
        return state if self._others else State()

    def _store(self, state: State) -> None:
        """Others hear of a state only when it is on disk."""
        if state == self._state:
            return
        try:
            SystemFiles().make_directory(self._file.parent)
            write_atomically(SystemFiles(), self._file, membership.encode(state))
        except OSError as error:
            self._failure = StartError(
                f"{self._file} cannot be written: {error.strerror}; free some space, or add `user: "
                "root` to the service."
            )
        else:
            self._state = state
        for event in (self._has_changed, self._must_share, self.is_wanted):
            event.set()

    # ── The controller ────────────────────────────────────────────────────────────────────────

    def _settings(self) -> tuple[Given, ...]:
        me, members = self._ensemble.me, self._ensemble.members
        own = resolve(self._own_settings, Problems())["klamm.http.port"].value
        keys = {
            "process.roles": "controller",
            "node.id": str(me.node_id),
            "cluster.id": self._state.cluster_id or "none-yet",
            "log.dirs": str(self._meta.parent),
            "listeners": f"CONTROLLER://:{me.quorum_port}",
            "advertised.listeners": f"CONTROLLER://{me.controller}",
            "controller.quorum.voters": ",".join(f"{m.node_id}@{m.controller}" for m in members),
            # A server of ZooKeeper that has lost its data copies it from the others by itself.
            "controller.quorum.auto.join.enable": str(bool(self._others)).lower(),
            "klamm.quorum.begin.alone": "true",
        }
        if isinstance(own, int) and own:
            # As in a container with both roles: a broker may run in the same one.
            keys["klamm.http.port"] = str(own + 1)
        of_brokers = (Given(key, text, "a broker") for key, text in self._state.settings.items())
        fixed = (Given(key, text, DEFAULT) for key, text in keys.items())
        return (*of_brokers, *self._own_settings, *fixed)

    async def run(self, stop: asyncio.Event, environment: Mapping[str, str]) -> int:
        """Run the controller until `stop` is set, or it fails. Returns the exit code.

        Raises:
            StartError: The configuration is invalid, or the directory cannot be written.
        """
        server.commands(self._settings())
        sharing = asyncio.create_task(self._keep_sharing(), name="share the state")
        try:
            if not self._state.cluster_id:
                await while_running((sharing,), stop.wait(), self._wait_for_cluster())
            while not stop.is_set():
                settings, ends = self._settings(), asyncio.Event()
                self._running_with = self._state.settings
                variables = node_environment(environment, settings)
                process = asyncio.create_task(
                    server.run(server.commands(settings), ends, variables)
                )
                try:
                    changes = self._wait_for_other_settings()
                    await while_running((sharing,), stop.wait(), changes, asyncio.wait((process,)))
                finally:
                    self._running_with = None
                    ends.set()
                    code = await process
                if code:
                    return code
            return 0
        finally:
            await end((sharing,))

    async def _wait_for_cluster(self) -> None:
        """Until then the container is healthy, since brokers may wait for that."""
        settings = resolve(self._settings(), Problems())
        pages = Pages(
            not_alive=list, not_ready=list, metrics=lambda: bytes, metrics_content_type="text/plain"
        )
        health = HealthServer(pages)
        await health.start(settings.text("klamm.http.host"), settings.integer("klamm.http.port"))
        try:
            _log.info("no cluster yet: it begins when the first broker asks for one")
            while not self._state.cluster_id:
                await self._change()
        finally:
            await health.close()

    async def _wait_for_other_settings(self) -> None:
        while self._state.settings == self._running_with:
            await self._change()
        _log.info("restarting the controller with a broker's settings", **self._state.settings)

    async def _change(self) -> None:
        if self._failure is None:
            self._has_changed.clear()
            await self._has_changed.wait()
        if self._failure is not None:
            raise self._failure

    # ── The other members ─────────────────────────────────────────────────────────────────────

    async def _keep_sharing(self) -> None:
        while True:
            self._must_share.clear()
            is_empty = await self._share()
            is_first = self._ensemble.me == self._ensemble.members[0]
            if is_empty and is_first and self._state.version:
                self._store(replace(self._state, cluster_id=random_cluster_id()))
            with suppress(TimeoutError):
                # Not `wait_for`: in Python 3.11 it loses a cancellation if the event is set, too.
                async with asyncio.timeout(SHARE_S):
                    await self._must_share.wait()

    async def _share(self) -> bool:
        """Exchange states with the others. Returns whether all have said that they know no
        cluster."""
        request, timeout_s = Request(member=self._state), zookeeper_client.MEMBER_TIMEOUT_S
        responses = await asyncio.gather(
            *(
                zookeeper_client.ask(m.host, m.election_port, request, timeout_s)
                for m in self._others
            )
        )
        self._silent = [m.host for m, said in zip(self._others, responses, strict=True) if not said]
        states = [response.member for response in responses if response and response.member]
        self._store(membership.merge(self._state, states))
        known = (state.cluster_id for state in (self._state, *states))
        return not self._silent and not any(known)

    # ── The ports ─────────────────────────────────────────────────────────────────────────────

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Answer requests during the block. Raises: StartError: A port cannot be used."""
        ports = [self._ensemble.client_port]
        if self._others:
            ports.append(self._ensemble.me.election_port)
        async with AsyncExitStack() as stack:
            for port in ports:
                try:
                    opened = await asyncio.start_server(
                        self._serve, None, port, limit=MESSAGE_BYTES_MAX
                    )
                except OSError as error:
                    raise StartError(
                        f"ZooKeeper's port {port} cannot be used: {error.strerror}; choose another."
                    ) from error
                stack.callback(opened.close)
            yield

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, ValueError, asyncio.CancelledError):
            if self._connections >= CONNECTIONS_MAX:
                return
            self._connections += 1
            try:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    command = await reader.readexactly(len(COMMAND))
                    if command == COMMAND:
                        request = membership.decode(Request, await reader.readline())
                        writer.write(membership.encode(await self._respond(request)))
                    else:
                        writer.write((await self._four_letters(command)).encode())
            finally:
                self._connections -= 1

    async def _respond(self, request: Request) -> Response:
        if request.member is not None:
            self._store(membership.merge(self._state, (request.member,)))
            return Response(member=self._state)
        is_empty = not self._state.cluster_id and await self._share()
        self._store(membership.with_broker(self._state, request))
        state, members = self._state, self._ensemble.members
        response = Response(member=state, is_empty=is_empty, silent=self._silent)
        # A broker formats its directory with the cluster id, so that must not be lost any more.
        is_running = self._running_with == state.settings and self._meta.exists()
        if not (is_running and membership.is_admitted(state, request)):
            return response
        if request.needs_id:
            index = members.index(self._ensemble.me)
            state, broker_id = membership.issue_id(state, index, len(members))
            self._store(state)
            response = replace(response, broker_id=broker_id)
        return replace(
            response,
            controllers=[] if self._failure else [member.controller for member in members],
            own_port=self._ensemble.me.quorum_port,
            is_confluents=self._ensemble.is_confluents,
        )

    async def _four_letters(self, command: bytes) -> str:
        """The lines of ZooKeeper's answers that health checks look for."""
        if command in (b"ruok", b"isro"):
            return "imok" if command == b"ruok" else "rw"
        if command in (b"srvr", b"stat", b"mntr"):
            if not (mode := await self._mode()):
                return NOT_SERVING
            version = "none, a controller of Klamm is in its place"
            if command == b"mntr":
                return f"zk_version\t{version}\nzk_server_state\t{mode}\n"
            return f"Zookeeper version: {version}\nMode: {mode}\n"
        if command.isalpha():
            return (
                f"{command.decode()} is not executed: Klamm has ruok, isro, srvr, stat and mntr.\n"
            )
        if not self._has_refused_client:
            self._has_refused_client = True
            _log.warning(
                "refusing a client of ZooKeeper: Klamm has no znodes. Let it use the brokers, with "
                "--bootstrap-server instead of --zookeeper"
            )
        return ""

    async def _mode(self) -> str:
        """standalone, leader or follower; empty if the controllers have no leader."""
        if not self._state.cluster_id:
            return "follower" if self._others else "standalone"
        # Imported here, since most containers are never asked, and gRPC takes 20 MB.
        from klamm.common.controller_client.client import ControllerClient

        client = ControllerClient([f"localhost:{self._ensemble.me.quorum_port}"])
        try:
            leader = (await client.describe_quorum(LEADER_TIMEOUT_MS)).quorum.leader_id
        except KlammError:
            leader = NO_NODE
        finally:
            await client.close()
        if leader == NO_NODE:
            return ""
        if not self._others:
            return "standalone"
        return "leader" if leader == self._ensemble.me.node_id else "follower"
