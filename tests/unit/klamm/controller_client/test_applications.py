"""A client stays with the cluster at the given addresses, also behind a load balancer."""

import asyncio
import itertools
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing, nullcontext, suppress
from typing import Any

import pytest

from klamm.client import (
    BadRequestError,
    CommitUnknownError,
    RolledBackError,
    UnreachableError,
    WrongClusterError,
    connect,
)
from klamm.common.identity import Identity
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.controller_client import discovery
from klamm.controller_client.client import ControllerClient
from klamm.controller_client.current_client import CurrentClient
from klamm.quorum_status.status import combine
from klamm.v1.admin_pb2 import CreateTopicsRequest
from klamm.v1.metadata_pb2 import DescribeClusterRequest
from tests.deadline import DEADLINE_MS, DEADLINE_S, PROCESSES_S, wait_until
from tests.tcp_proxy import tcp_proxy
from tests.unit.klamm.controller_client.fakes import (
    FakeController,
    Leadership,
    three_controllers,
)

World = tuple[Leadership, dict[int, FakeController]]

OURS = Identity("shared", "first")
THEIRS = Identity("shared", "second")
NOWHERE = "127.0.0.1:1"

OTHERS = pytest.mark.parametrize(
    "other", [THEIRS, Identity("other")], ids=["same id", "no uid yet"]
)


@pytest.fixture
async def ours() -> AsyncIterator[World]:
    async with three_controllers() as (quorum, controllers):
        quorum.identity = OURS
        quorum.elect(3)
        yield quorum, controllers


theirs = ours


def changes(controllers: dict[int, FakeController]) -> int:
    return sum(controller.calls.count("CreateTopics") for controller in controllers.values())


def hide(controllers: dict[int, FakeController]) -> list[str]:
    """Let the controllers advertise an address that leads nowhere. Returns the real ones."""
    addresses = [controller.address for controller in controllers.values()]
    for controller in controllers.values():
        controller.address = NOWHERE
    return addresses


def addresses_of(controllers: dict[int, FakeController]) -> str:
    return ",".join(controller.address for controller in controllers.values())


def give_away(controller: FakeController) -> None:
    """Let this controller's address lead to the leader of another cluster."""
    controller.quorum = Leadership()
    controller.quorum.identity = THEIRS
    controller.quorum.elect(controller.node_id)
    controller.calls.clear()


async def error_with(client: ControllerClient, *parts: str) -> str:
    """Repeat a change until its error has all these parts, which a slow machine sees late."""
    message = ""
    async with asyncio.timeout(DEADLINE_S):
        while not all(part in message for part in parts):
            with pytest.raises(UnreachableError) as raised:
                await client.create_topics(CreateTopicsRequest(), 150)
            message = str(raised.value)
    return message


@OTHERS
async def test_another_cluster_at_the_advertised_addresses_is_not_used(
    ours: World, theirs: World, other: Identity
) -> None:
    _, controllers = ours
    their_quorum, strangers = theirs
    their_quorum.identity = other
    tunnel = controllers[1].address
    for node, controller in controllers.items():
        controller.address = strangers[node].address
    async with connect(tunnel) as client:
        await error_with(client, f"{strangers[3].address}: belongs to {other}, not to {OURS}")
        await controllers[1].server.stop(grace_ms=0)
        with pytest.raises(UnreachableError, match="belongs to"):
            await client.describe_cluster(DescribeClusterRequest(), 100)
    assert changes(strangers) == 0


async def test_a_cluster_that_was_created_anew_fails_all_calls(ours: World) -> None:
    quorum, controllers = ours
    async with connect(controllers[3].address) as client:
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        watch = client.watch(0)
        await anext(watch)
        quorum.identity = THEIRS
        for _ in range(2):
            with pytest.raises(WrongClusterError, match="was recreated"):
                await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        with pytest.raises(WrongClusterError, match="was recreated"):
            _ = [response async for response in watch]
    assert changes(controllers) == 1


async def test_a_given_address_that_comes_to_lead_elsewhere_is_avoided(ours: World) -> None:
    quorum, controllers = ours
    async with connect(addresses_of(controllers)) as client:
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        give_away(controllers[3])
        quorum.elect(1)
        for _ in controllers:
            client.controllers.connections.try_another()
            assert await client.identify(DEADLINE_MS) == OURS
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert not controllers[3].calls


@pytest.mark.parametrize("is_change", [True, False])
async def test_the_error_says_if_only_another_cluster_responds(
    ours: World, is_change: bool
) -> None:
    _, controllers = ours
    async with connect(f"{NOWHERE},{controllers[3].address}", cluster=THEIRS) as client:

        async def call_until_both_are_seen() -> None:
            while True:
                with suppress(UnreachableError):
                    if is_change:
                        await client.create_topics(CreateTopicsRequest(), 100)
                    else:
                        await client.describe_cluster(DescribeClusterRequest(), 100)

        with pytest.raises(WrongClusterError, match="only another cluster responds"):
            await asyncio.wait_for(call_until_both_are_seen(), DEADLINE_S)


async def test_addresses_that_disagree_allow_changes_only_if_the_cluster_is_named(
    ours: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "COMPARE_WAIT_MS", DEADLINE_MS)
    _, controllers = ours
    give_away(controllers[1])
    for cluster in (Identity(), Identity("shared")):
        async with connect(addresses_of(controllers), cluster=cluster) as client:
            for _ in range(2):
                with pytest.raises(WrongClusterError, match="different clusters"):
                    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert changes(controllers) == 0
    async with connect(addresses_of(controllers), cluster=OURS) as client:
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert "CreateTopics" in controllers[3].calls


async def test_an_address_that_is_reused_later_does_not_prevent_the_first_change(
    ours: World,
) -> None:
    _, controllers = ours
    async with connect(addresses_of(controllers)) as client:
        await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
        await client.controllers.discovery.refresh()  # As it does every few seconds.
        give_away(controllers[1])
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert "CreateTopics" in controllers[3].calls


async def test_a_silent_address_does_not_prevent_the_first_change(ours: World) -> None:
    _, controllers = ours
    with socket.create_server(("127.0.0.1", 0)) as silent:
        given = f"127.0.0.1:{silent.getsockname()[1]},{controllers[3].address}"
        async with connect(given) as client:
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)


async def test_a_new_client_is_made_when_no_given_address_shows_the_old_cluster(
    ours: World,
) -> None:
    _, controllers = ours
    given = f"{controllers[1].address},{controllers[2].address}"
    async with aclosing(CurrentClient(lambda: connect(given))) as current:
        first = current.get()
        await first.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        give_away(controllers[1])
        await first.describe_controllers(DEADLINE_MS)
        assert current.get() is first
        await controllers[2].server.stop(grace_ms=0)
        await first.describe_controllers(DEADLINE_MS)
        assert await current.get().identify(DEADLINE_MS) == THEIRS
        with pytest.raises(WrongClusterError):
            await anext(first.watch(0))


async def test_an_idle_client_learns_the_new_voters_that_it_can_reach(
    ours: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("klamm.controller_client.discovery.LEARN_INTERVAL_S", 0.01)
    quorum, controllers = ours
    controllers[2].address = NOWHERE
    later = quorum.controllers.pop(NodeId(3))
    async with connect(controllers[1].address) as client:
        await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
        await wait_until(lambda: "FindController" in controllers[1].calls)
        quorum.controllers[later.node_id] = later
        await wait_until(lambda: later.address in client.controllers.connections.addresses)
        await controllers[1].server.stop(grace_ms=0)
        await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
        assert NOWHERE not in client.controllers.connections.addresses


async def test_a_leader_is_found_after_the_epoch_has_gone_back(ours: World) -> None:
    quorum, controllers = ours
    quorum.epoch = Epoch(50)
    async with connect(addresses_of(controllers)) as client:
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        quorum.epoch = Epoch(5)
        for leader in (1, 2):
            quorum.elect(leader)
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)


@pytest.mark.parametrize(
    ("leader", "allow_stale", "fails"),
    [(3, False, True), (NO_NODE, False, False), (3, True, False)],
    ids=["a leader's epoch", "a candidate's epoch", "allow_stale"],
)
async def test_a_watch_fails_if_the_epoch_has_gone_back(
    ours: World, leader: NodeId, allow_stale: bool, fails: bool
) -> None:
    quorum, controllers = ours
    quorum.epoch = Epoch(50)
    quorum.leader = leader
    async with connect(addresses_of(controllers)) as client:
        watch = client.watch(0, allow_stale=allow_stale)
        await anext(watch)
        quorum.epoch = Epoch(5)
        quorum.elect(1)
        with pytest.raises(RolledBackError, match="epoch 6") if fails else nullcontext():
            while (await anext(watch)).header.epoch == 50:
                pass


async def test_a_watch_fails_if_the_log_has_become_shorter(ours: World) -> None:
    _, controllers = ours
    async with connect(addresses_of(controllers)) as client:
        watch = client.watch(0)
        await anext(watch)
        for controller in controllers.values():
            controller.failures += 2 * [BadRequestError({"from_offset": "is beyond the end"})]
        with pytest.raises(RolledBackError, match="beyond the end"):
            _ = [response async for response in watch]
        with pytest.raises(BadRequestError):  # The caller's own offset may simply be wrong.
            await anext(client.watch(1_000))


async def test_a_controller_without_metadata_is_no_new_cluster(ours: World) -> None:
    quorum, controllers = ours
    async with connect(controllers[1].address) as client:
        for identity in (Identity("shared"), OURS, Identity("shared"), OURS):
            quorum.identity = identity
            await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)


@OTHERS
async def test_a_cluster_that_contradicts_the_expected_one_is_never_used(
    ours: World, other: Identity
) -> None:
    quorum, controllers = ours
    quorum.identity = other
    async with connect(controllers[3].address, cluster=OURS) as client:
        for _ in range(2):
            with pytest.raises(WrongClusterError, match="not to cluster shared"):
                await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert changes(controllers) == 0


async def test_each_leader_is_found_behind_a_tcp_balancer(ours: World) -> None:
    quorum, controllers = ours
    async with tcp_proxy(hide(controllers)) as address, connect(address) as client:
        for leader in (3, 2, 1):
            quorum.elect(leader)
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)


async def test_the_leader_is_found_behind_a_balancer_that_chooses_for_each_call(
    ours: World,
) -> None:
    _, controllers = ours
    address = hide(controllers)[0]
    turns = itertools.cycle((1, 2, 3))

    async def choose(*_: Any) -> None:
        controllers[1].node_id = NodeId(next(turns))

    controllers[1].server.interceptor.check = choose
    async with connect(address) as client:
        for _ in range(3):
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)


@pytest.mark.slow
async def test_a_query_leaves_a_frozen_controller_behind_a_balancer(ours: World) -> None:
    _, controllers = ours
    async with tcp_proxy(hide(controllers)) as address, connect(address) as client:
        first = await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
        controllers[first.header.responder_id].is_frozen = True
        await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)


async def test_a_change_with_a_lost_response_is_not_repeated_behind_a_balancer(ours: World) -> None:
    quorum, controllers = ours
    controllers[3].hang.clear()
    async with tcp_proxy(hide(controllers)) as address, connect(address) as client:
        change = asyncio.create_task(client.create_topics(CreateTopicsRequest(), DEADLINE_MS))
        await wait_until(lambda: changes(controllers))
        quorum.elect(1)
        await controllers[3].server.stop(grace_ms=0)
        with pytest.raises(CommitUnknownError):
            await change
    assert changes(controllers) == 1


async def test_the_error_names_whom_a_balancer_has_reached(ours: World) -> None:
    _, controllers = ours
    async with tcp_proxy(hide(controllers)[:2]) as address, connect(address) as client:
        message = await error_with(
            client,
            f"{address}: controller 1 names controller 3 at {NOWHERE} as the leader, controller 2",
            f"{NOWHERE}: connection refused",
        )
    assert "majority" not in message


async def test_a_command_finds_the_majority_through_a_standbys_published_port(ours: World) -> None:
    """Its queries need no connection to the leader, and neither do its changes through brokers."""
    async with connect(hide(ours[1])[0]) as client:
        assert await client.has_leader(DEADLINE_MS)
        leader = combine(await client.describe_controllers(DEADLINE_MS)).leader
    assert leader is not None
    assert leader.view is None


async def test_the_error_names_a_port_with_nothing_behind_it() -> None:
    async with tcp_proxy([NOWHERE]) as address, connect(address) as client:
        await error_with(client, f"{address}: the connection was closed before the handshake")


@pytest.mark.slow
def test_the_library_prints_no_warnings() -> None:
    program = "import klamm.client, logging; logging.getLogger('klamm.common').warning('printed')"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=PROCESSES_S, check=True
    )
    assert done.stderr == b""
