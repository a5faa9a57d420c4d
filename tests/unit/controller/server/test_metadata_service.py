"""Queries over real gRPC connections: consistency levels, pages, and the log as a stream of
events."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from uuid import UUID

import grpc.aio
import pytest
from tenacity import AsyncRetrying, stop_after_delay

from controller.quorum.state_machine import Peer
from controller.server import watch
from controller.server.metadata_service import NAME, MetadataService
from klamm.common.clock import SystemClock
from klamm.common.errors import NoMetadataError, UnreachableError
from klamm.common.ids import NodeId, Offset, TopicId
from klamm.common.persistent_map import Map
from klamm.config.topic import TopicConfig
from klamm.config.topic_keys import TOPIC_KEYS
from klamm.metadata.codec import encode
from klamm.metadata.records import Cause, ConfigRecord, ResourceType, TopicRecord
from klamm.quorum_status.survey import OwnView
from klamm.rpc.status import BadRequestError, CompactedError, from_call
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.metadata_pb2_grpc import (
    MetadataServiceStub,
    add_MetadataServiceServicer_to_server,
)
from tests.deadline import DEADLINE_S
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.plan.views import cluster, replayed, with_topic
from tests.unit.controller.server.fakes import (
    LOCAL,
    FakeMetadata,
    a_batch,
    an_image,
    batch_of,
    refused,
    serving,
)


class ServedMetadata:
    def __init__(self, channel: grpc.aio.Channel, quorum: FakeQuorum, data: FakeMetadata) -> None:
        self.quorum = quorum
        self.data = data
        self.stub = MetadataServiceStub(channel)


@pytest.fixture
async def world() -> AsyncIterator[ServedMetadata]:
    quorum = FakeQuorum()
    data = FakeMetadata()
    defaults = TopicConfig.effective({"segment.bytes": "2000000"})
    service = MetadataService(quorum, data, SystemClock(), defaults)
    async with serving(
        NAME, lambda server: add_MetadataServiceServicer_to_server(service, server)
    ) as channel:
        yield ServedMetadata(channel, quorum, data)


async def test_responses_have_the_offset_and_the_responding_controller(
    world: ServedMetadata,
) -> None:
    world.quorum.elect(2)
    world.data.set_image(an_image(17, topics=("a", "b"), brokers=3))
    answer = await world.stub.DescribeCluster(pb.DescribeClusterRequest(consistency=LOCAL))
    header = answer.header
    assert (header.offset, header.epoch, header.leader_id) == (17, 1, 2)
    assert (header.responder_id, header.cluster_id) == (1, "abc")
    assert [controller.active for controller in answer.controllers] == [False, True, False]
    assert (answer.topic_count, answer.partition_count) == (2, 4)
    assert (answer.offline_partition_count, answer.under_replicated_partition_count) == (2, 2)
    assert [broker.state for broker in answer.brokers] == [
        pb.BROKER_STATE_ACTIVE,
        pb.BROKER_STATE_FENCED,
        pb.BROKER_STATE_ACTIVE,
    ]
    assert [broker.leader_count for broker in answer.brokers] == [2, 0, 0]
    assert [broker.replica_count for broker in answer.brokers] == [4, 4, 0]


@pytest.mark.parametrize(("brokers", "unregistered"), [(1, {2: 4}), (3, {})])
async def test_the_replicas_on_unregistered_brokers_are_counted(
    world: ServedMetadata, brokers: int, unregistered: dict[int, int]
) -> None:
    world.data.set_image(an_image(17, topics=("a", "b"), brokers=brokers))
    response = await world.stub.DescribeCluster(pb.DescribeClusterRequest(consistency=LOCAL))
    assert dict(response.unregistered_replica_counts) == unregistered


async def test_writable_partitions_are_counted_again_when_the_minimum_isr_changes(
    world: ServedMetadata,
) -> None:
    image = an_image(17, topics=("a",), brokers=3)
    for minimum, spare_replicas in (("1", 1), ("2", 0), ("9", 0)):
        configs = image.configs.set(
            (ResourceType.TOPIC, "a"), Map({"min.insync.replicas": minimum})
        )
        world.data.set_image(replace(image, configs=configs))
        response = await world.stub.DescribeCluster(pb.DescribeClusterRequest(consistency=LOCAL))
        assert dict(response.writable_partition_counts) == {spare_replicas: 1}


async def test_a_removed_voter_that_is_still_contacted_does_not_count(
    world: ServedMetadata,
) -> None:
    world.quorum.peers = (*world.quorum.peers, Peer(node_id=NodeId(4), address="c4:9093"))
    world.quorum.unreachable = world.quorum.peers[1:]
    response = await world.stub.FindController(pb.FindControllerRequest())
    assert "2 of 3 voters are needed" in response.no_leader_reason
    assert sorted(response.no_leader.concerned) == [2, 3]
    assert sorted(OwnView.of("c1:9093", response).voters) == [1, 2, 3]


# ── Freshness ─────────────────────────────────────────────────────────────────────────────────────


async def test_linearizable_reads_are_the_default_and_wait_for_the_leaders_offset(
    world: ServedMetadata,
) -> None:
    world.quorum.index = Offset(20)
    world.data.set_image(an_image(17))
    call = asyncio.ensure_future(world.stub.DescribeCluster(pb.DescribeClusterRequest()))
    await world.stub.ListBrokers(pb.ListBrokersRequest(consistency=LOCAL))
    assert not call.done()
    world.data.set_image(an_image(20))
    assert (await call).header.offset == 20


async def test_linearizable_reads_fail_without_a_leader(world: ServedMetadata) -> None:
    request = pb.DescribeClusterRequest()
    assert isinstance(await refused(world.stub.DescribeCluster(request)), UnreachableError)


@pytest.mark.parametrize(
    "level", [pb.CONSISTENCY_LEVEL_LOCAL, pb.CONSISTENCY_LEVEL_BOUNDED], ids=["local", "bounded"]
)
async def test_a_controller_that_has_applied_nothing_refuses_all_queries_and_says_why(
    world: ServedMetadata, level: pb.ConsistencyLevel.ValueType
) -> None:
    world.quorum.unreachable = world.quorum.peers[1:]
    calls = [world.stub.Watch(pb.WatchRequest(allow_stale=True)).read()]
    for method in pb.DESCRIPTOR.services_by_name["MetadataService"].methods:
        if "consistency" in method.input_type.fields_by_name:
            request = getattr(pb, method.input_type.name)(consistency={"level": level})
            call = getattr(world.stub, method.name)(request)
            calls.append(call.read() if method.name == "Backup" else call)
    assert len(calls) > 10
    for call in calls:
        error = await refused(call)
        assert isinstance(error, NoMetadataError)
        assert world.quorum.no_leader_reason in str(error)
    assert (await world.stub.FindController(pb.FindControllerRequest())).header.offset == 0


async def test_bounded_reads_wait_for_their_offset_until_the_timeout(world: ServedMetadata) -> None:
    world.data.set_image(an_image(17))
    asked = pb.Consistency(level=pb.CONSISTENCY_LEVEL_BOUNDED, min_offset=18, timeout_ms=20)
    error = await refused(world.stub.ListTopics(pb.ListTopicsRequest(consistency=asked)))
    assert isinstance(error, UnreachableError)
    assert "up to offset 17, and did not reach offset 18 within 20 ms" in str(error)
    asked.min_offset = 17
    answer = await world.stub.ListTopics(pb.ListTopicsRequest(consistency=asked))
    assert answer.header.offset == 17


async def test_an_offset_after_the_end_is_refused_at_once(world: ServedMetadata) -> None:
    world.data.set_image(an_image(17))
    world.quorum.index = Offset(18)
    asked = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=19)
    error = await refused(world.stub.ListTopics(pb.ListTopicsRequest(consistency=asked)))
    assert isinstance(error, BadRequestError)
    assert error.violations == {"consistency.offset": "must be at most 18, got 19"}
    asked.offset = 17
    answer = await world.stub.ListTopics(pb.ListTopicsRequest(consistency=asked))
    assert answer.header.offset == 17


@pytest.mark.parametrize(
    ("consistency", "field"),
    [
        (pb.Consistency(level=9), "consistency.level"),  # type: ignore[arg-type]
        (pb.Consistency(min_offset=-1), "consistency.min_offset"),
        (pb.Consistency(offset=5), "consistency.offset"),
        (pb.Consistency(level=pb.CONSISTENCY_LEVEL_BOUNDED, offset=5), "consistency.offset"),
        (pb.Consistency(min_offset=5), "consistency.min_offset"),
        (pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT), "consistency.level"),
        (pb.Consistency(timeout_ms=60_001), "consistency.timeout_ms"),
    ],
)
async def test_invalid_consistency_settings_are_refused(
    world: ServedMetadata, consistency: pb.Consistency, field: str
) -> None:
    request = pb.DescribeClusterRequest(consistency=consistency)
    error = await refused(world.stub.DescribeCluster(request))
    assert isinstance(error, BadRequestError)
    assert list(error.violations) == [field]


# ── Pages ─────────────────────────────────────────────────────────────────────────────────────────

NAMES = ("a", "aa", "ab", "b", "ba", "c")


@pytest.mark.parametrize("size", [1, 2, 3, 5, 6, 7])
@pytest.mark.parametrize("prefix", ["", "a", "ab", "b", "bb", "z"])
async def test_each_topic_is_on_one_page_in_order(
    world: ServedMetadata, size: int, prefix: str
) -> None:
    world.data.set_image(an_image(1, topics=NAMES))
    found: list[str] = []
    token = ""
    while True:
        answer = await world.stub.ListTopics(
            pb.ListTopicsRequest(
                consistency=LOCAL, page_size=size, page_token=token, name_prefix=prefix
            )
        )
        assert len(answer.topics) <= size
        found += [topic.name for topic in answer.topics]
        token = answer.next_page_token
        if not token:
            break
    assert found == [name for name in NAMES if name.startswith(prefix)]


@pytest.mark.parametrize("size", [1, 2, 3, 4])
async def test_brokers_are_listed_page_by_page(world: ServedMetadata, size: int) -> None:
    world.data.set_image(an_image(1, brokers=3))
    found: list[int] = []
    token = ""
    while True:
        answer = await world.stub.ListBrokers(
            pb.ListBrokersRequest(consistency=LOCAL, page_size=size, page_token=token)
        )
        found += [broker.broker_id for broker in answer.brokers]
        token = answer.next_page_token
        if not token:
            break
    assert found == [1, 2, 3]


async def test_topics_are_described_by_name(world: ServedMetadata) -> None:
    world.data.set_image(an_image(1, topics=NAMES))
    answer = await world.stub.DescribeTopics(
        pb.DescribeTopicsRequest(consistency=LOCAL, names=["b", "nope", "a", "b"])
    )
    assert [topic.name for topic in answer.topics] == ["a", "b"]
    assert answer.unknown_names == ["nope"]
    assert [partition.leader_id for partition in answer.topics[0].partitions] == [1, -1]


async def test_responses_are_smaller_than_the_limit_of_clients(world: ServedMetadata) -> None:
    """It is 4 MiB. The next page has the rest."""
    names = tuple(f"long-{number:03}" for number in range(100))
    image = an_image(1, topics=names)
    configs = Map({"follower.replication.throttled.replicas": "x" * 100_000})
    by_topic = {(ResourceType.TOPIC, name): configs for name in names}
    world.data.set_image(replace(image, configs=image.configs.update(by_topic)))
    found = list[str]()
    token = ""
    pages = 0
    while token or not pages:
        answer = await world.stub.DescribeTopics(
            pb.DescribeTopicsRequest(consistency=LOCAL, page_token=token)
        )
        assert answer.ByteSize() < 4 * 1024 * 1024
        found += [topic.name for topic in answer.topics]
        token = answer.next_page_token
        pages = pages + 1
    assert (tuple(found), pages) == (names, 4)


async def test_names_and_waits_are_limited(world: ServedMetadata) -> None:
    for call in (
        world.stub.DescribeTopics(pb.DescribeTopicsRequest(names=["a"] * 1_001)),
        world.stub.FindController(pb.FindControllerRequest(max_wait_ms=60_001)),
    ):
        assert isinstance(await refused(call), BadRequestError)


# ── FindController ────────────────────────────────────────────────────────────────────────────────


async def test_find_controller_waits_for_a_later_leader(world: ServedMetadata) -> None:
    world.quorum.elect(1)
    world.quorum.index = Offset(0)
    call = asyncio.ensure_future(
        world.stub.FindController(pb.FindControllerRequest(after_epoch=1, max_wait_ms=60_000))
    )
    known = await world.stub.FindController(pb.FindControllerRequest(after_epoch=-1))
    assert known.header.leader_id == 1
    assert not call.done()
    world.quorum.elect(3)
    answer = await call
    assert answer.header.leader_id == 3
    assert {controller.grpc for controller in answer.controllers} == {
        "c1:9093",
        "c2:9093",
        "c3:9093",
    }


@pytest.mark.parametrize("leader", [1, 2], ids=["this controller", "another one"])
async def test_find_controller_names_no_leader_that_a_majority_does_not_confirm(
    world: ServedMetadata, leader: int
) -> None:
    search = pb.FindControllerRequest(after_epoch=-1, max_wait_ms=1_000)
    world.quorum.elect(leader)
    assert (await world.stub.FindController(search)).header.leader_id == -1
    world.quorum.index = Offset(0)
    assert (await world.stub.FindController(search)).header.leader_id == leader


# ── Watch ─────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("kinds", "offsets"),
    [
        (["leader_change"], [0]),
        (["voters"], [1]),
        (["leader_change", "topic"], [0, 2, 3]),
    ],
)
async def test_a_watch_can_be_limited_to_kinds(
    world: ServedMetadata, kinds: list[str], offsets: list[int]
) -> None:
    world.quorum.commit(a_batch(0, control=True))
    world.quorum.commit(a_batch(2, "a", "b"))
    world.quorum.index = Offset(0)
    call = world.stub.Watch(pb.WatchRequest(from_offset=0, progress_interval_ms=10, kinds=kinds))
    found: list[int] = []
    while True:
        answer = await call.read()
        assert isinstance(answer, pb.WatchResponse)
        found += [event.offset for event in answer.events]
        if answer.header.offset == 4 and not answer.events:
            break
    assert found == offsets
    with pytest.raises(grpc.aio.AioRpcError, match="'partitions' is not one of"):
        await world.stub.Watch(pb.WatchRequest(kinds=["partitions"])).read()


async def test_the_first_event_that_passes_the_filter_names_the_cause_of_its_change(
    world: ServedMetadata,
) -> None:
    topic = TopicRecord(topic_id=TopicId(UUID(int=1)), name="a")
    config = ConfigRecord(ResourceType.TOPIC, "a", "retention.ms", "1")
    changes = {"ann": (topic, config, config), "bob": (topic,), "eve": (config, topic, config)}
    decisions = [
        encode(records, Cause(principal=name, request="CreateTopics", request_id=f"{name}-1"))
        for name, records in changes.items()
    ]
    world.quorum.commit(batch_of(0, *decisions, decisions[1]))
    world.quorum.commit(batch_of(8, decisions[0][1:2]))  # It must not inherit bob's cause.
    world.quorum.index = Offset(0)
    call = world.stub.Watch(pb.WatchRequest(kinds=["config"]))
    response = await call.read()
    call.cancel()
    assert isinstance(response, pb.WatchResponse)
    assert [(event.principal, event.request, event.request_id) for event in response.events] == [
        ("ann", "CreateTopics", "ann-1"),
        ("", "", ""),
        ("eve", "CreateTopics", "eve-1"),
        ("", "", ""),
        ("", "", ""),
    ]


async def test_a_watch_sends_each_committed_record_once(world: ServedMetadata) -> None:
    world.quorum.commit(a_batch(0, control=True))
    world.quorum.commit(a_batch(2, "a", "b"))
    world.quorum.index = Offset(0)
    call = world.stub.Watch(pb.WatchRequest(from_offset=0))
    first = await call.read()
    assert isinstance(first, pb.WatchResponse)
    assert [event.offset for event in first.events] == [0, 1, 2, 3]
    assert first.header.offset == 4
    assert first.events[0].leader_change.leader_id == 2
    assert [voter.voter_id for voter in first.events[1].voters.voters] == [7]
    event = first.events[2]
    assert (event.record.topic.name, event.epoch, event.timestamp_ms) == ("a", 4, 99)
    assert (event.principal, event.request, event.request_id) == ("User:a", "CreateTopics", "7")
    assert first.events[3].principal == ""
    world.quorum.commit(a_batch(4, "c"))
    second = await call.read()
    assert isinstance(second, pb.WatchResponse)
    assert [event.record.topic.name for event in second.events] == ["c"]
    call.cancel()


async def test_a_watch_may_begin_inside_a_batch(world: ServedMetadata) -> None:
    world.quorum.commit(a_batch(0, "a", "b", "c"))
    world.quorum.index = Offset(0)
    call = world.stub.Watch(pb.WatchRequest(from_offset=1))
    first = await call.read()
    assert isinstance(first, pb.WatchResponse)
    assert [event.record.topic.name for event in first.events] == ["b", "c"]
    assert [event.principal for event in first.events] == ["User:a", ""]
    call.cancel()


async def test_a_controller_that_lags_does_not_send_a_watch_back(world: ServedMetadata) -> None:
    """The caller would continue from there after the next failure, and get records twice."""
    world.quorum.commit(a_batch(0, "a"))
    request = pb.WatchRequest(from_offset=5, progress_interval_ms=10, allow_stale=True)
    call = world.stub.Watch(request)
    progress = await call.read()
    assert isinstance(progress, pb.WatchResponse)
    assert progress.header.offset == 5
    call.cancel()


@pytest.mark.parametrize("allow_stale", [False, True])
async def test_a_watch_beyond_the_end_of_the_log_is_refused(
    world: ServedMetadata, allow_stale: bool
) -> None:
    world.quorum.commit(a_batch(0, "a"))
    world.quorum.index = Offset(1)
    request = pb.WatchRequest(from_offset=2, progress_interval_ms=10, allow_stale=allow_stale)
    error = await refused(world.stub.Watch(request).read())
    assert isinstance(error, BadRequestError)
    assert "from_offset: is beyond the end of the log: must be at most 1, got 2" in str(error)


async def test_only_a_watch_with_allow_stale_goes_on_at_a_controller_that_stays_behind(
    world: ServedMetadata, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "CONFIRM_INTERVAL_MS", 1)
    monkeypatch.setattr(watch, "CONFIRM_MS", 10)
    world.quorum.commit(a_batch(0, "a"))
    world.quorum.index = Offset(1)
    fresh = world.stub.Watch(pb.WatchRequest(from_offset=0))
    stale = world.stub.Watch(pb.WatchRequest(from_offset=0, allow_stale=True))
    await fresh.read()
    await stale.read()
    world.quorum.index = Offset(9)
    error = await refused(asyncio.wait_for(fresh.read(), DEADLINE_S))
    assert isinstance(error, UnreachableError)
    assert "up to offset 1, and did not reach the leader's offset 9" in str(error)
    world.quorum.commit(a_batch(1, "b"))
    response = await stale.read()
    assert isinstance(response, pb.WatchResponse)
    assert response.header.offset == 2
    stale.cancel()


async def test_a_watch_from_now_begins_at_the_leaders_offset_and_says_so_at_once(
    world: ServedMetadata, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read_index(_: int) -> Offset:
        """The leader has a second record, which reaches this controller a moment later."""
        if world.quorum.high_watermark == 1:
            asyncio.get_running_loop().call_soon(world.quorum.commit, a_batch(1, "older"))
        return Offset(2)

    monkeypatch.setattr(world.quorum, "read_index", read_index)
    world.quorum.commit(a_batch(0, "a"))
    call = world.stub.Watch(pb.WatchRequest(from_offset=-1), timeout=DEADLINE_S)
    first = await call.read()
    assert isinstance(first, pb.WatchResponse)
    assert (list(first.events), first.header.offset) == ([], 2)
    call.cancel()


async def test_a_watch_marks_the_responses_that_end_within_a_batch(
    world: ServedMetadata, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "RESPONSE_BYTES_MAX", 1)
    world.quorum.commit(a_batch(0, "a", "b", "c"))
    world.quorum.index = Offset(3)
    call = world.stub.Watch(pb.WatchRequest(from_offset=0))
    for expected in [(1, True), (2, True), (3, False)]:
        response = await call.read()
        assert isinstance(response, pb.WatchResponse)
        assert (response.header.offset, response.fragment) == expected
    call.cancel()


async def test_an_idle_watch_sends_progress(world: ServedMetadata) -> None:
    world.quorum.commit(a_batch(0, "a"))
    world.quorum.index = Offset(0)
    call = world.stub.Watch(pb.WatchRequest(from_offset=-1, progress_interval_ms=10))
    for _ in range(2):
        progress = await call.read()
        assert isinstance(progress, pb.WatchResponse)
        assert (list(progress.events), progress.header.offset) == ([], 1)
    world.quorum.commit(a_batch(1, "b"))
    names: list[str] = []
    while not names:
        answer = await call.read()
        assert isinstance(answer, pb.WatchResponse)
        names = [event.record.topic.name for event in answer.events]
    assert names == ["b"]
    call.cancel()


async def test_a_watch_before_the_log_start_is_refused_with_the_first_offset(
    world: ServedMetadata,
) -> None:
    world.quorum.commit(a_batch(5, "a"))
    world.quorum.log_start_offset = Offset(5)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await world.stub.Watch(pb.WatchRequest(from_offset=2, allow_stale=True)).read()
    error = from_call(caught.value)
    assert isinstance(error, CompactedError)
    assert error.first_offset == 5


async def test_effective_configs_have_the_source_of_each_value(world: ServedMetadata) -> None:
    image = an_image(17, topics=("a",))
    own = Map({"retention.ms": "60000"})
    world.data.set_image(replace(image, configs=Map({(ResourceType.TOPIC, "a"): own})))
    plain = pb.DescribeTopicsRequest(consistency=LOCAL)
    assert not (await world.stub.DescribeTopics(plain)).topics[0].effective_configs
    plain.with_effective_configs = True
    (topic,) = (await world.stub.DescribeTopics(plain)).topics
    told = {
        effective_config.name: (effective_config.value, effective_config.source)
        for effective_config in topic.effective_configs
    }
    assert list(told) == sorted(set(TOPIC_KEYS) - {"internal.segment.bytes"})
    assert told["retention.ms"] == ("60000", pb.CONFIG_SOURCE_TOPIC)
    assert told["segment.bytes"] == ("2000000", pb.CONFIG_SOURCE_NODE)
    assert told["cleanup.policy"] == ("delete", pb.CONFIG_SOURCE_DEFAULT)


@pytest.mark.parametrize(
    ("stored", "of_partitions", "of_topic", "source"),
    [(None, [2, 1], 1, pb.CONFIG_SOURCE_DEFAULT), ("3", [3, 2], 3, pb.CONFIG_SOURCE_NODE)],
)
async def test_the_minimum_isr_in_force_is_described(
    world: ServedMetadata,
    stored: str | None,
    of_partitions: list[int],
    of_topic: int,
    source: pb.ConfigSource.ValueType,
) -> None:
    view = with_topic(cluster(), ((1, 2, 3), (1,), 1), ((1, 2), (1,), 1))
    view = replayed(view, [ConfigRecord(ResourceType.BROKER, "", "min.insync.replicas", stored)])
    world.data.set_image(view.image)
    request = pb.DescribeTopicsRequest(consistency=LOCAL, with_effective_configs=True)
    (topic,) = (await world.stub.DescribeTopics(request)).topics
    assert [partition.min_insync_replicas for partition in topic.partitions] == of_partitions
    assert topic.min_insync_replicas == of_topic
    effective = pb.EffectiveConfig(name="min.insync.replicas", value=str(of_topic), source=source)
    assert effective in topic.effective_configs
    response = await world.stub.DescribeCluster(pb.DescribeClusterRequest(consistency=LOCAL))
    assert response.under_min_isr_partition_count == sum(minimum > 1 for minimum in of_partitions)


async def test_watches_are_limited(world: ServedMetadata, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("controller.server.metadata_service.WATCHES_MAX", 1)
    world.quorum.commit(a_batch(0, "a"))
    request = pb.WatchRequest(progress_interval_ms=10, allow_stale=True)
    first = world.stub.Watch(request)
    await first.read()
    with pytest.raises(grpc.aio.AioRpcError, match="its limit of 1 watches"):
        await world.stub.WatchPartitions(pb.WatchPartitionsRequest()).read()
    first.cancel()
    async for attempt in AsyncRetrying(stop=stop_after_delay(DEADLINE_S), reraise=True):
        with attempt:
            await world.stub.Watch(request).read()
