"""How brokers find their cluster in ZooKeeper's place. The controllers are fakes."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm.config.sources import ConfigEntry
from klamm_tools import server
from klamm_tools.container import membership, own_controller
from klamm_tools.container.ensemble import Ensemble, Member
from klamm_tools.container.membership import Request, Response
from klamm_tools.container.plan import ZooKeeperConnect, ZooKeeperPlan
from klamm_tools.container.zookeeper_client import find_cluster, send, send_request, watch_cluster
from klamm_tools.container.zookeeper_server import ZooKeeperServer
from klamm_tools.local_cluster.processes.ports import PortLocks, choose_ports
from tests.deadline import DEADLINE_MS, DEADLINE_S

HOST = "127.0.0.1"
NEW = Request(starts=True, needs_id=True)
CONNECT = ConfigEntry("zookeeper.connect", "zk:2181", "KAFKA_ZOOKEEPER_CONNECT")


@dataclass
class Servers:
    """Containers in ZooKeeper's place, and what their controllers say."""

    directory: Path
    ports: tuple[int, ...]
    """Three client ports, and three for the controllers."""
    leader: int | None = 3001
    is_leader_lost: bool = False
    registered: list[int] = field(default_factory=list)
    of_all: dict[str, str] = field(default_factory=dict)

    async def leader_if_ready(self) -> int | None:
        return self.leader

    async def has_lost_leader(self) -> bool:
        return self.is_leader_lost

    async def brokers(self) -> list[int]:
        return self.registered

    async def cluster_wide_configs(self) -> dict[str, str]:
        return self.of_all

    async def set_cluster_wide_configs(self, settings: Mapping[str, str]) -> None:
        self.of_all |= settings

    async def close(self) -> None: ...

    async def run(self, _: object, stop: asyncio.Event, given: dict[str, str]) -> int:
        meta = Path(given["KAFKA_LOG_DIRS"], "meta.properties")
        meta.parent.mkdir(parents=True, exist_ok=True)
        meta.write_text(f"cluster.id={given['KAFKA_CLUSTER_ID']}")  # noqa: ASYNC240
        await stop.wait()
        return 0

    def member(
        self, index: int = 0, size: int = 1, volume: str = "first", has_topics: bool = False
    ) -> ZooKeeperServer:
        members = tuple(Member(3001 + n, HOST, self.ports[3 + n]) for n in range(size))
        ensemble = Ensemble(
            local_member=members[index],
            members=members,
            client_port=self.ports[index],
            directory=str(self.directory / volume / str(index)),
            is_confluents=False,
        )
        return ZooKeeperServer(ZooKeeperPlan(ensemble=ensemble, settings=()), lambda: has_topics)

    @asynccontextmanager
    async def running(
        self, index: int = 0, size: int = 1, volume: str = "first"
    ) -> AsyncIterator[None]:
        member = self.member(index, size, volume)
        stop = asyncio.Event()
        async with member.listening():
            task = asyncio.create_task(member.run(stop, {}))
            try:
                yield
            finally:
                stop.set()
                assert await task == 0

    async def find(self, request: Request = NEW, index: int = 0) -> Response:
        return (await find_cluster(connect_to(self.ports[index], request), "/data", DEADLINE_MS))[0]


def connect_to(port: int, request: Request = NEW) -> ZooKeeperConnect:
    return ZooKeeperConnect(
        entry=CONNECT, addresses=((HOST, port),), request=request, is_confluents=False
    )


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Servers]:
    locks = PortLocks()
    made = Servers(tmp_path, choose_ports(0, 3, locks))
    monkeypatch.setattr("klamm_tools.container.zookeeper_client.WATCH_S", 0.005)
    monkeypatch.setattr(server, "run", made.run)
    monkeypatch.setattr(own_controller, "OwnController", lambda _: made)
    yield made
    locks.close()


async def test_brokers_join_only_the_cluster_in_the_volume(servers: Servers) -> None:
    async with servers.running():
        old = Request(starts=True, cluster_id=(await servers.find()).cluster_id)
    async with servers.running(volume="second"):
        with pytest.raises(StartError, match=r"without deleting anything.*original volume"):
            await servers.find(old)
        with pytest.raises(StartError, match="without deleting anything"):
            await watch_cluster(connect_to(servers.ports[0]), old.cluster_id, "/data")
    async with servers.running(size=3):
        assert (await servers.find(old)).cluster_id == old.cluster_id, "the stored id wins"


async def test_three_members_have_one_cluster_and_issue_different_ids(servers: Servers) -> None:
    servers.registered = [1, 1002]
    async with servers.running(0, 3), servers.running(1, 3), servers.running(2, 3):
        found = await asyncio.gather(*(servers.find(index=index % 3) for index in range(6)))
    assert len({response.cluster_id for response in found}) == 1
    assert {response.broker_id for response in found} == set(range(1003, 1009))


async def test_only_the_first_broker_decides_path_and_settings(
    servers: Servers, caplog: pytest.LogCaptureFixture
) -> None:
    settings = {"min.insync.replicas": "2", "delete.topic.enable": "true"}
    first = replace(NEW, chroot="/a", settings=settings)
    async with servers.running():
        await servers.find(first)
        assert not caplog.records
        with pytest.raises(StartError, match="has its cluster at /a: use that path"):
            await servers.find(replace(NEW, chroot="/b"))
    servers.registered = [1001]
    async with servers.running(volume="copied from the others"):
        other = {"min.insync.replicas": "1", "delete.topic.enable": "false"}
        await servers.find(replace(NEW, chroot="/x", settings=other))
        await servers.find(first)
    assert servers.of_all == {"min.insync.replicas": "2"}
    (warning,) = caplog.records
    assert "delete.topic.enable, min.insync.replicas" in str(warning.__dict__)


@pytest.mark.parametrize("has_topics", [False, True])
async def test_a_container_gives_up_its_node_only_without_topics(
    servers: Servers, has_topics: bool
) -> None:
    member = servers.member(has_topics=has_topics)
    async with member.listening():
        for data in (b"\0\0\0\x2c", b"klam{\n", b"klam{}\n"):
            await send(HOST, servers.ports[0], data)
        assert await send(HOST, servers.ports[0], b"ruok\n") == b"imok"
        assert not member.cluster_requested.is_set()
        response = await send_request(HOST, servers.ports[0], NEW)
    assert response is not None
    assert bool(response.refusal) == has_topics != member.cluster_requested.is_set()


@pytest.mark.parametrize(
    ("leader", "other_runs", "ruok", "srvr"),
    [
        (3001, True, b"imok", b"Mode: leader"),
        (3002, True, b"imok", b"Mode: follower"),
        (None, True, b"", b"not currently serving"),
        (None, False, b"imok", b"not currently serving"),
    ],
)
async def test_a_member_is_healthy_only_with_a_vote(
    servers: Servers,
    monkeypatch: pytest.MonkeyPatch,
    leader: int | None,
    other_runs: bool,
    ruok: bytes,
    srvr: bytes,
) -> None:
    """Or, for `ruok`, while it waits for a member that may be waiting for that."""
    monkeypatch.setattr("klamm_tools.container.zookeeper_client.PROBE_TIMEOUT_S", DEADLINE_S)
    servers.leader = leader
    other = await asyncio.start_server(lambda _, writer: writer.close(), HOST, servers.ports[4])
    async with other, servers.running(size=2):
        if not other_runs:
            other.close()
        assert await send(HOST, servers.ports[0], b"ruok") == ruok
        response = await send(HOST, servers.ports[0], b"srvr")
        servers.is_leader_lost = True
        assert await send(HOST, servers.ports[0], b"ruok") == b"imok", "liveness needs no quorum"
    assert srvr in response


@pytest.mark.parametrize(
    ("srvr", "said"),
    [
        (b"Zookeeper version: 3.8.0\nMode: standalone\n", "is a real ZooKeeper"),
        (b"This ZooKeeper instance is not currently serving requests\n", "is a real ZooKeeper"),
        (b"srvr is not executed because it is not in the whitelist.\n", "is a real ZooKeeper"),
        (b"", "Nothing responded at zk:2181"),
    ],
)
async def test_a_broker_says_what_it_has_found_instead(srvr: bytes, said: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(srvr if await reader.read(4) == b"srvr" else b"")
        writer.close()

    async with await asyncio.start_server(serve, HOST, 0) as other:
        connect = connect_to(other.sockets[0].getsockname()[1])
        with pytest.raises(StartError, match=f"{said}.*Klamm's image"):
            await find_cluster(connect, "/data", round(DEADLINE_S * 1_000) if srvr else 50)


@pytest.mark.slow
@pytest.mark.parametrize("leader", [None, 3001, 3002])
async def test_a_member_that_has_just_started_is_not_taken_for_a_real_zookeeper(
    servers: Servers, monkeypatch: pytest.MonkeyPatch, leader: int | None
) -> None:
    """Its port opens between the broker's first request and the probe that follows it."""
    open_connection = asyncio.open_connection

    async def refuse_once(host: str, port: int) -> None:
        monkeypatch.setattr(asyncio, "open_connection", open_connection)
        raise ConnectionRefusedError

    monkeypatch.setattr(asyncio, "open_connection", refuse_once)
    servers.leader = leader
    async with servers.running(size=3):
        assert (await servers.find()).controllers


@pytest.mark.parametrize(
    "data",
    [
        b"[]",
        b"[" * 10_000,
        b'{"starts": 1}',
        b'{"settings": {"min.insync.replicas": 1}}',
    ],
    ids=range(4),
)
def test_invalid_requests_are_refused(data: bytes) -> None:
    # Python 3.14 reads deeply nested arrays to their end, and then misses a value.
    with pytest.raises(ValueError, match=r"^it|^Expecting value"):
        membership.decode(Request, data)
