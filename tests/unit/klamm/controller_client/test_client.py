"""The client for controllers finds the active controller, over real gRPC connections.

A change is sent again only if it certainly had no effect. Queries go to any controller.
"""

import asyncio
import socket
from collections.abc import AsyncIterator

import pytest

from controller.server.grpc_server import GrpcServer
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    KlammError,
    NoMetadataError,
    NotControllerError,
    OverloadedError,
    UnreachableError,
)
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.controller_client.client import ControllerClient
from klamm.controller_client.connections import NODES_MAX, Route
from klamm.rpc.status import BadRequestError, HintedNotControllerError
from klamm.v1.admin_pb2 import CreateTopicsRequest
from klamm.v1.controller_pb2 import AllocateProducerIdsRequest, SessionRequest
from klamm.v1.metadata_pb2 import DescribeClusterRequest
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.tcp_proxy import tcp_proxy
from tests.unit.klamm.controller_client.fakes import (
    FakeController,
    Leadership,
    three_controllers,
)

World = tuple[Leadership, dict[int, FakeController], ControllerClient]


OF_NODES = pytest.mark.parametrize("world", ["node"], indirect=True)
"""Only nodes go to a leader that another controller has named."""


@pytest.fixture(params=["node", "application"])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    async with three_controllers() as (quorum, controllers):
        addresses = [controller.address for controller in controllers.values()]
        client = ControllerClient(addresses, is_node=request.param == "node")
        yield quorum, controllers, client
        await client.close()


async def learn_all(client: ControllerClient) -> None:
    """Refresh until the client knows the ids of three controllers. A refresh may time out."""
    known = client.controllers.connections
    async with asyncio.timeout(DEADLINE_S):
        while not all(map(known.address_of, (NodeId(1), NodeId(2), NodeId(3)))):
            await client.controllers.discovery.refresh()


async def test_a_change_is_sent_only_to_the_leader(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(2)
    response = await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert response.committed_offset == 7
    assert [controllers[node].calls.count("CreateTopics") for node in (1, 2, 3)] == [0, 1, 0]


async def test_one_address_is_enough_to_find_all_controllers(world: World) -> None:
    quorum, controllers, _ = world
    quorum.elect(3)
    client = ControllerClient([controllers[1].address])
    assert (await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)).committed_offset == 7
    assert set(client.controllers.connections.addresses) == {
        controller.address for controller in controllers.values()
    }
    await client.close()


async def test_controllers_added_later_are_used_when_the_leader_dies(world: World) -> None:
    quorum, controllers, _ = world
    later = {node: quorum.controllers.pop(NodeId(node)) for node in (2, 3)}
    quorum.elect(1)
    client = ControllerClient([controllers[1].address])
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert client.controllers.connections.addresses == (controllers[1].address,)
    quorum.controllers.update({NodeId(node): address for node, address in later.items()})
    await learn_all(client)
    await controllers[1].server.stop(grace_ms=0)
    await client.controllers.discovery.refresh()  # This fails, but does no harm.
    quorum.elect(3)
    assert (await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)).committed_offset == 7
    await client.close()


async def test_the_number_of_known_addresses_is_limited(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(2)
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    for port in range(1, 3 * NODES_MAX):
        client.controllers.connections.add(f"127.0.0.1:{port}", NodeId(4))
    addresses = client.controllers.connections.addresses
    assert len(addresses) == NODES_MAX
    assert {controller.address for controller in controllers.values()} <= set(addresses)
    assert addresses[-1] == f"127.0.0.1:{3 * NODES_MAX - 1}"


async def test_a_former_voters_address_is_forgotten_once_it_has_stopped_working(
    world: World,
) -> None:
    quorum, controllers, of_all = world
    quorum.elect(1)
    is_node = of_all.controllers.connections.route is Route.DIRECT
    client = ControllerClient([controllers[1].address, "127.0.0.1:1"], is_node=is_node)
    connections = client.controllers.connections
    discovery = client.controllers.discovery
    try:
        await learn_all(client)
        former = quorum.controllers.pop(NodeId(3))
        assert await discovery.identify(connections.node(former.address), DEADLINE_MS)
        async with asyncio.timeout(DEADLINE_S):
            while connections.address_of(former.node_id):
                await discovery.refresh()
            assert former.address in connections.addresses, "the responder may be lagging"
            await former.server.stop(grace_ms=0)
            while former.address in connections.addresses:
                await discovery.refresh()
        assert set(connections.addresses) == {*connections.bootstrap, controllers[2].address}
    finally:
        await client.close()


@OF_NODES
async def test_a_leader_is_reached_although_its_address_was_dropped(world: World) -> None:
    quorum, controllers, _ = world
    quorum.elect(1)
    client = ControllerClient([controllers[1].address], is_node=True)
    try:
        await learn_all(client)
        for port in range(1, NODES_MAX):
            client.controllers.connections.add(f"127.0.0.1:{port}", NodeId(4))
        quorum.elect(2)
        client.controllers.learn_leader(quorum.leader, quorum.epoch)
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        assert "CreateTopics" in controllers[2].calls
    finally:
        await client.close()


@OF_NODES
async def test_the_leader_named_in_a_refusal_is_used(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    # After a slow call, the client would ask the others, too.
    monkeypatch.setattr("klamm.controller_client.client.SLOW_CALL_MS", DEADLINE_MS)
    quorum, controllers, client = world
    quorum.elect(1)
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    asked = sum(controller.calls.count("FindController") for controller in controllers.values())
    quorum.elect(2)
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert controllers[2].calls.count("CreateTopics") == 1
    assert (
        sum(controller.calls.count("FindController") for controller in controllers.values())
        == asked
    )


@OF_NODES
async def test_a_late_refusal_does_not_lead_back_to_a_deposed_leader(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    first = await client.controllers.find(DEADLINE_MS)
    client.controllers.learn_leader(NodeId(3), Epoch(3))
    late = HintedNotControllerError(NodeId(2), Epoch(2), controllers[2].address)
    client.controllers.on_leader_refused(first, late)
    assert (await client.controllers.find(DEADLINE_MS)).node_id == 3


@OF_NODES
async def test_a_late_result_of_a_search_does_not_replace_a_later_leader(world: World) -> None:
    quorum, _, client = world
    await learn_all(client)
    search = asyncio.create_task(client.controllers.find(DEADLINE_MS))
    await asyncio.sleep(0)
    client.controllers.learn_leader(NodeId(3), Epoch(2))
    quorum.elect(1)
    assert (await search).node_id == 3


async def test_a_change_waits_for_an_election(world: World) -> None:
    quorum, _, client = world
    change = asyncio.create_task(client.create_topics(CreateTopicsRequest(), DEADLINE_MS))
    for _ in range(20):
        await asyncio.sleep(0)
    quorum.elect(1)
    assert (await change).committed_offset == 7


async def test_the_error_without_a_leader_is_definite(world: World) -> None:
    _, controllers, client = world
    with pytest.raises(UnreachableError, match="no active controller was found in time"):
        await client.create_topics(CreateTopicsRequest(), 150)
    assert not any("CreateTopics" in controller.calls for controller in controllers.values())


async def test_no_controller_can_be_reached() -> None:
    spare = GrpcServer("127.0.0.1", 0)
    client = ControllerClient([f"127.0.0.1:{spare.port}"])
    await spare.start()
    await spare.stop(grace_ms=0)
    with pytest.raises(UnreachableError):
        await client.create_topics(CreateTopicsRequest(), 200)
    with pytest.raises(UnreachableError):
        await client.describe_cluster(DescribeClusterRequest(), 200)
    await client.close()


@OF_NODES
async def test_the_client_waits_for_the_next_leader_instead_of_polling(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    await controllers[1].server.stop(grace_ms=0)
    change = asyncio.create_task(
        client.allocate_producer_ids(AllocateProducerIdsRequest(), DEADLINE_MS)
    )
    await wait_until(lambda: controllers[2].calls.count("FindController") >= 2)
    asked = controllers[2].calls.count("FindController")
    quorum.elect(2)
    await change
    assert controllers[2].calls.count("FindController") == asked, (
        "the client polled instead of waiting for the response"
    )


@pytest.mark.parametrize(
    "failure",
    [
        NotControllerError(NO_NODE, Epoch(1)),
        OverloadedError("INBOX_MAX events are waiting"),
    ],
)
async def test_a_change_is_repeated_after_a_definite_error(
    world: World, failure: KlammError
) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    controllers[1].failures = [failure]
    quorum.epoch = Epoch(1)
    change = asyncio.create_task(client.create_topics(CreateTopicsRequest(), DEADLINE_MS))
    await wait_until(lambda: controllers[1].calls.count("CreateTopics"))
    quorum.elect(1)
    await change
    assert controllers[1].calls.count("CreateTopics") == 2


async def test_there_is_no_pause_before_a_call_to_the_named_leader(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So writes are interrupted only for the duration of a transfer of leadership."""

    def pause_s(_: object) -> float:
        raise AssertionError("paused, and knew where to go")

    monkeypatch.setattr("klamm.controller_client.client._usual_pause_s", pause_s)
    quorum, controllers, client = world
    quorum.elect(1)
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    quorum.elect(2)
    await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert controllers[1].calls.count("CreateTopics") == 2
    assert controllers[2].calls.count("CreateTopics") == 1


async def test_after_a_lost_response_the_outcome_is_unknown(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    controllers[1].hang.clear()
    change = asyncio.create_task(client.create_topics(CreateTopicsRequest(), DEADLINE_MS))
    await wait_until(lambda: controllers[1].calls.count("CreateTopics"))
    await controllers[1].server.stop(grace_ms=0)
    with pytest.raises(CommitUnknownError, match="may have been applied"):
        await change


@pytest.mark.slow
@pytest.mark.parametrize("told", [True, False])
async def test_the_client_leaves_a_paused_leader_when_another_is_elected(
    world: World, told: bool
) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    controllers[1].hang.clear()
    call = asyncio.create_task(
        client.allocate_producer_ids(AllocateProducerIdsRequest(), DEADLINE_MS)
    )
    await wait_until(lambda: controllers[1].calls.count("AllocateProducerIds"))
    quorum.elect(2)
    if told:
        client.controllers.learn_leader(NodeId(2), quorum.epoch)
    await call
    assert controllers[2].calls.count("AllocateProducerIds") == 1
    controllers[1].hang.set()


@pytest.mark.parametrize(
    "failure",
    [
        ApiError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, "broker 1 is another process"),
        BadRequestError({"topics[0].name": "is empty"}),
    ],
)
async def test_a_permanent_refusal_is_raised_with_all_details(
    world: World, failure: KlammError
) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    controllers[1].failures = [failure]
    with pytest.raises(type(failure)) as caught:
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert str(caught.value) == str(failure)
    assert controllers[1].calls.count("CreateTopics") == 1


async def test_queries_are_repeated_at_another_controller(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
    (served,) = (
        controller for controller in controllers.values() if "DescribeCluster" in controller.calls
    )
    await served.server.stop(grace_ms=0)
    response = await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
    assert response.header.responder_id != served.node_id


async def test_a_query_fails_before_its_timeout_only_if_no_controller_has_metadata(
    world: World,
) -> None:
    _, controllers, client = world
    for answering in controllers:
        for node_id, controller in controllers.items():
            controller.has_metadata = node_id == answering
        response = await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
        assert response.header.responder_id == answering
    await controllers[answering].server.stop(grace_ms=0)
    async with asyncio.timeout(DEADLINE_S):
        with pytest.raises(NoMetadataError, match="it has applied no metadata"):
            await client.describe_cluster(DescribeClusterRequest(), 2 * DEADLINE_MS)


async def test_concurrent_queries_do_not_return_to_a_frozen_controller(world: World) -> None:
    _, controllers, client = world
    first = client.controllers.connections.any().address
    (frozen,) = (controller for controller in controllers.values() if controller.address == first)
    frozen.is_frozen = True
    await asyncio.gather(
        *(client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS) for _ in controllers)
    )
    await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
    assert frozen.calls.count("DescribeCluster") <= len(controllers)


@pytest.mark.parametrize("freezes", [False, True])
async def test_a_watch_joins_fragments_and_continues_at_another_controller_without_a_gap(
    world: World, freezes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, controllers, client = world
    monkeypatch.setattr("klamm.controller_client.client.WATCH_SILENCE_MS_MAX", 200)
    for controller in controllers.values():
        controller.is_frozen = freezes
    seen: dict[int, list[int]] = {}
    async for response in client.watch(10, progress_interval_ms=10, timeout_ms=DEADLINE_MS):
        assert not response.fragment
        seen[response.header.offset] = [event.offset for event in response.events]
        if len(seen) == 4:
            break
    assert seen == {12: [10, 11], 14: [12, 13], 16: [14, 15], 18: [16, 17]}
    assert sum(bool(controller.calls) for controller in controllers.values()) > 1


@OF_NODES
async def test_a_refused_session_names_the_new_leader(world: World) -> None:
    quorum, _, client = world
    quorum.elect(1)
    quorum.broker_epochs[0] = 0
    stream = await client.open_session(DEADLINE_MS)
    await stream.send(SessionRequest(want_fence=True))
    assert (await stream.receive()).is_fenced
    quorum.elect(2)
    await stream.send(SessionRequest())
    with pytest.raises(NotControllerError) as caught:
        await stream.receive()
    client.on_session_ended(stream, caught.value)
    assert client.controllers.leader is not None
    assert client.controllers.leader.node_id == 2


@OF_NODES
async def test_a_session_ends_with_its_controller(world: World) -> None:
    quorum, controllers, client = world
    quorum.elect(1)
    stream = await client.open_session(DEADLINE_MS)
    quorum.broker_epochs[0] = 0
    await stream.send(SessionRequest())
    await stream.receive()
    await controllers[1].server.stop(grace_ms=0)
    with pytest.raises(KlammError) as caught:
        await stream.receive()
    client.on_session_ended(stream, caught.value)
    assert client.controllers.leader is None


async def backed_up(client: ControllerClient) -> list[bytes]:
    """The received chunks."""
    return [
        response.chunk if response.position else b"<" + response.chunk
        async for response in client.backup(timeout_ms=20_000)
    ]


async def test_an_interrupted_backup_begins_again_at_another_controller(world: World) -> None:
    _, controllers, client = world
    assert await backed_up(client) == [b"<one", b"two"]
    for controller in controllers.values():
        controller.calls.clear()
        controller.failures.append(OverloadedError("BACKUPS_MAX"))
    assert await backed_up(client) == [b"<one"] * 3 + [b"<one", b"two"]
    assert sorted(controller.calls.count("Backup") for controller in controllers.values()) == [
        1,
        1,
        2,
    ]


async def test_an_incomplete_backup_is_an_error(world: World) -> None:
    _, controllers, client = world
    for controller in controllers.values():
        controller.cut_short = True
    with pytest.raises(UnreachableError, match="no controller could send a backup"):
        async for _ in client.backup(timeout_ms=0):
            pass


async def test_a_permanently_refused_backup_is_not_repeated(world: World) -> None:
    _, controllers, client = world
    for controller in controllers.values():
        controller.failures.append(ApiError(ErrorCode.UNSUPPORTED_VERSION, "what is that?"))
    with pytest.raises(ApiError, match="what is that"):
        await backed_up(client)
    assert sum(controller.calls.count("Backup") for controller in controllers.values()) == 1


async def test_given_addresses_are_used_if_the_advertised_ones_cannot_be_reached(
    world: World,
) -> None:
    """Controllers in containers may advertise names that are unknown outside."""
    quorum, controllers, _ = world
    given = [controller.address for controller in controllers.values()]
    for controller in controllers.values():
        controller.address = f"controller-{controller.node_id}.invalid:9093"
    for leader in (2, 3, 1):
        quorum.elect(leader)
        client = ControllerClient(given)
        assert (await client.create_topics(CreateTopicsRequest(), 5_000)).committed_offset == 7
        assert controllers[leader].calls.count("CreateTopics") == 1
        await client.close()


@pytest.mark.slow
@pytest.mark.parametrize("named_by", ["a refusal", "a transfer"])
async def test_a_leader_named_by_an_unreachable_address_is_found_at_the_given_one(
    world: World, named_by: str
) -> None:
    """No further election comes that would end a search for a later leader."""
    quorum, controllers, client = world
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        controllers[2].address = f"127.0.0.1:{closed.getsockname()[1]}"
        quorum.elect(1)
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        quorum.elect(2)
        if named_by == "a transfer":
            client.controllers.learn_leader(quorum.leader, quorum.epoch)
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
    assert controllers[2].calls.count("CreateTopics") == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_node", [True, False])
async def test_a_controller_is_reached_over_a_slow_link(is_node: bool) -> None:
    async with (
        three_controllers() as (quorum, controllers),
        tcp_proxy([controllers[1].address], round_trip_s=0.6) as address,
        ControllerClient([address], is_node=is_node) as client,
    ):
        quorum.elect(1)
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
