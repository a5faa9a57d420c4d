"""How a cluster begins in ZooKeeper's place, and how brokers find it. No controller runs here."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from klamm import server
from klamm.common.config.sources import Given
from klamm.common.errors import StartError
from klamm.container import membership
from klamm.container.ensemble import Ensemble, Member
from klamm.container.membership import Request, Response, State
from klamm.container.plan import Connect, ZooKeeper
from klamm.container.zookeeper_client import ask, find_cluster, send, watch_cluster
from klamm.container.zookeeper_server import ZooKeeperServer
from klamm.local_cluster.processes.ports import PortLocks, choose_ports
from tests.deadline import DEADLINE_MS, DEADLINE_S

HOST = "127.0.0.1"
NEW = Request(starts=True, needs_id=True)
CONNECT = Given("zookeeper.connect", "zk:2181", "KAFKA_ZOOKEEPER_CONNECT")


LOCKS = PortLocks()


@pytest.fixture(autouse=True)
def unlocks_ports() -> Iterator[None]:
    yield
    LOCKS.close()


def free_ports(count: int) -> list[int]:
    """Ports that no other test gets, and that Linux does not pick for outgoing connections."""
    return [*choose_ports(0, count, LOCKS)[:count]]


class Servers:
    """An ensemble whose controllers only format their directories."""

    def __init__(self, directory: Path, size: int) -> None:
        self.directory, ports = directory, free_ports(2 * size)
        self.ports = ports[:size]
        self.members = tuple(Member(3001 + n, HOST, 1 + n, ports[size + n]) for n in range(size))
        self.started: asyncio.Queue[dict[str, str]] = asyncio.Queue()
        """The variables of each controller that has started."""

    async def run_controller(self, _: object, stop: asyncio.Event, given: dict[str, str]) -> int:
        meta = Path(given["KAFKA_LOG_DIRS"], "meta.properties")
        meta.parent.mkdir(exist_ok=True)
        meta.write_text(f"cluster.id={given['KAFKA_CLUSTER_ID']}")  # noqa: ASYNC240
        self.started.put_nowait(given)
        await stop.wait()
        return 0

    @asynccontextmanager
    async def running(self, index: int, volume: str = "first") -> AsyncIterator[None]:
        ensemble = Ensemble(
            me=self.members[index],
            members=self.members,
            client_port=self.ports[index],
            directory=str(self.directory / volume / str(index)),
            is_confluents=False,
        )
        member, stop = ZooKeeperServer(ZooKeeper(ensemble=ensemble, settings=())), asyncio.Event()
        async with member.listening():
            task = asyncio.create_task(member.run(stop, {}))
            try:
                yield
            finally:
                stop.set()
                assert await task == 0

    async def find(self, request: Request = NEW, index: int = 0) -> Response:
        connect = connect_to(self.ports[index], request)
        return (await find_cluster(connect, "/data", round(DEADLINE_S * 1_000)))[0]


def connect_to(port: int, request: Request = NEW) -> Connect:
    return Connect(given=CONNECT, addresses=((HOST, port),), request=request, is_confluents=False)


def cluster_of(response: Response | None) -> str:
    assert response is not None
    assert response.member is not None
    return response.member.cluster_id


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[int], Servers]:
    monkeypatch.setattr("klamm.container.zookeeper_client.RETRY_S", 0.005)
    monkeypatch.setattr("klamm.container.zookeeper_client.WATCH_S", 0.005)

    def make(size: int) -> Servers:
        made = Servers(tmp_path, size)
        monkeypatch.setattr(server, "run", made.run_controller)
        return made

    return make


async def test_a_cluster_and_its_ids_outlast_a_restart(servers: Callable[[int], Servers]) -> None:
    one = servers(1)
    async with one.running(0):
        first = await one.find()
    async with one.running(0):
        second = await one.find()
    assert (first.broker_id, second.broker_id) == (1001, 1002)
    assert cluster_of(first) == cluster_of(second)


async def test_brokers_do_not_join_after_the_volume_is_lost(
    servers: Callable[[int], Servers],
) -> None:
    one = servers(1)
    async with one.running(0):
        old = Request(starts=True, cluster_id=cluster_of(await one.find()))
    async with one.running(0, "second"):
        with pytest.raises(StartError, match=r"has no cluster.*deletes nothing.*volume back"):
            await one.find(old)
        with pytest.raises(StartError, match="has no cluster"):
            await watch_cluster(connect_to(one.ports[0]), old.cluster_id, "/data")
        assert not (one.directory / "second").exists(), "such a broker begins no cluster"
        new = cluster_of(await one.find())
        with pytest.raises(StartError, match=f"has cluster {new}"):
            await one.find(old)
    async with one.running(0):
        assert cluster_of(await one.find(old)) == old.cluster_id


async def test_a_controller_without_its_log_does_not_begin_the_same_cluster(
    servers: Callable[[int], Servers],
) -> None:
    one = servers(1)
    async with one.running(0):
        old = cluster_of(await one.find())
    (one.directory / "first/0/controller/meta.properties").unlink()
    async with one.running(0):
        assert cluster_of(await one.find()) != old


async def test_three_begin_one_cluster_and_only_together(servers: Callable[[int], Servers]) -> None:
    three = servers(3)
    async with AsyncExitStack() as stack:
        for index in (0, 1):
            await stack.enter_async_context(three.running(index))
        for timeout_ms in (500, 5_000, DEADLINE_MS):  # Until it has had a response.
            with pytest.raises(StartError) as refused:
                await find_cluster(connect_to(three.ports[1]), "/data", timeout_ms)
            if "Nothing answers" not in str(refused.value):
                break
        refused.match(f"No cluster has begun.*start {HOST} too")
        await stack.enter_async_context(three.running(2))
        found = await asyncio.gather(*(three.find(index=index % 3) for index in range(6)))
    assert len({cluster_of(response) for response in found}) == 1
    assert len({response.broker_id for response in found}) == 6
    old = Request(starts=True, cluster_id=cluster_of(found[0]))
    async with three.running(0, "second"):
        alone = await ask(HOST, three.ports[0], old)
        assert alone is not None
        assert not alone.is_empty, "the others may still have the cluster"
        async with three.running(1):
            again = await three.find(replace(old, needs_id=True))
    assert cluster_of(again) == old.cluster_id


async def test_controllers_get_the_settings_of_brokers(servers: Callable[[int], Servers]) -> None:
    three = servers(3)
    async with three.running(0), three.running(1), three.running(2):
        for partitions in ("6", "12"):
            await three.find(replace(NEW, settings={"num.partitions": partitions}), index=2)
            started = [await asyncio.wait_for(three.started.get(), DEADLINE_S) for _ in range(3)]
            assert {given["KAFKA_NUM_PARTITIONS"] for given in started} == {partitions}


async def test_a_second_chroot_path_is_refused(servers: Callable[[int], Servers]) -> None:
    one = servers(1)
    async with one.running(0):
        await one.find(replace(NEW, chroot="/a"))
        with pytest.raises(StartError, match="has the path /b, but the cluster there has /a"):
            await one.find(replace(NEW, chroot="/b"))


async def test_health_checks_pass_before_any_broker_has_started(
    servers: Callable[[int], Servers],
) -> None:
    one = servers(1)
    async with one.running(0):
        assert await send(HOST, one.ports[0], b"\0\0\0\x2c") == b""
        assert await send(HOST, one.ports[0], b"klam{\n") == b""
        assert await send(HOST, one.ports[0], b"ruok\n") == b"imok"
        assert (await send(HOST, one.ports[0], b"srvr")).endswith(b"Mode: standalone\n")


@pytest.mark.parametrize(
    ("srvr", "said"),
    [
        (b"Zookeeper version: 3.8.0\nMode: standalone\n", "is a real ZooKeeper"),
        (b"This ZooKeeper instance is not currently serving requests\n", "is a real ZooKeeper"),
        (b"srvr is not executed because it is not in the whitelist.\n", "is a real ZooKeeper"),
        (b"", "Nothing answers at zk:2181"),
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


@pytest.mark.parametrize(
    "data",
    [
        b"[]",
        b"[" * 10_000,
        b'{"starts": 1}',
        b'{"cluster_id": "a b"}',
        b'{"member": {"version": "1"}}',
        b'{"settings": {"log.dirs": "/"}}',
        b'{"settings": {"num.partitions": "0"}}',
    ],
    ids=range(7),
)
def test_invalid_requests_are_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"^it|num\.partitions"):
        membership.decode(Request, data)


def test_a_member_never_changes_its_cluster() -> None:
    own = State(cluster_id="a", version=1)
    assert membership.merge(own, (State(cluster_id="b", version=9), State(version=9))) == own
