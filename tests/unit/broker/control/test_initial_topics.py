"""A broker creates its initial topics before it serves clients."""

from dataclasses import replace
from uuid import uuid4

import pytest

from broker.control import initial_topics
from klamm.common.errors import ErrorCode, StartError, UnreachableError
from klamm.common.ids import NodeId, Offset, TopicId
from klamm.config.initial_topics import parse_topics
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, BrokerImage
from klamm.metadata.records import TopicRecord
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_MS

TOPICS = parse_topics("orders:6:3,events:1:1:compact")


class Cluster:
    """The active controller, and the metadata of a broker, which follows at once."""

    def __init__(self, *answers: ErrorCode | UnreachableError) -> None:
        """`answers` are those for `orders`; then it is created."""
        self.image = EMPTY
        self.unfence(1)
        self.requests: list[pb.CreateTopicsRequest] = []
        self._answers = list(answers)

    async def create_topics(
        self, request: pb.CreateTopicsRequest, timeout_ms: int = 0
    ) -> pb.CreateTopicsResponse:
        self.requests.append(request)
        answer = self._answers.pop(0) if self._answers else ErrorCode.NONE
        if isinstance(answer, UnreachableError):
            raise answer
        results = []
        for topic in request.topics:
            code = answer if topic.name == "orders" else ErrorCode.NONE
            results.append(
                pb.CreateTopicResult(name=topic.name, error_code=pb.ErrorCode.ValueType(code))
            )
            if code in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
                self.add(topic.name)
        return pb.CreateTopicsResponse(results=results)

    def add(self, name: str) -> None:
        delta = MetadataDelta(self.image)
        delta.replay(TopicRecord(topic_id=TopicId(uuid4()), name=name), Offset(0))
        self.image = delta.apply(self.image.provenance)

    def unfence(self, node: int) -> None:
        broker = BrokerImage(
            broker_id=NodeId(node),
            broker_epoch=Offset(0),
            incarnation_id=uuid4(),
            history_id=uuid4(),
            endpoints=(),
            fenced=False,
        )
        self.image = replace(self.image, brokers=self.image.brokers.set(broker.broker_id, broker))

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None:
        pass


async def test_missing_topics_are_created() -> None:
    cluster = Cluster()
    await initial_topics.create(TOPICS, cluster, cluster, DEADLINE_MS)
    (request,) = cluster.requests
    orders, events = request.topics
    assert (orders.name, orders.num_partitions, orders.replication_factor) == ("orders", 6, 3)
    assert (dict(orders.configs), dict(events.configs)) == ({}, {"cleanup.policy": "compact"})


async def test_existing_topics_are_left_alone() -> None:
    cluster = Cluster()
    cluster.add("events")
    cluster.add("orders")
    await initial_topics.create(TOPICS, cluster, cluster, DEADLINE_MS)
    assert not cluster.requests


@pytest.mark.parametrize(
    "answer",
    [
        ErrorCode.INVALID_REPLICATION_FACTOR,  # Two of three brokers have not registered yet.
        ErrorCode.TOPIC_ALREADY_EXISTS,  # Another broker was faster.
        UnreachableError("the controllers elect a leader"),
    ],
)
async def test_it_waits_for_the_rest_of_the_cluster(answer: ErrorCode | UnreachableError) -> None:
    cluster = Cluster(answer)
    await initial_topics.create(TOPICS, cluster, cluster, DEADLINE_MS)
    assert set(cluster.image.topics.by_name) == {"orders", "events"}


async def test_topics_are_created_only_when_enough_brokers_are_unfenced() -> None:
    cluster = Cluster()
    with pytest.raises(StartError, match=r"min\.brokers is 2, .* unfenced brokers is 1"):
        await initial_topics.create(TOPICS, cluster, cluster, 100, min_brokers=2)
    assert not cluster.requests
    cluster.unfence(2)
    await initial_topics.create(TOPICS, cluster, cluster, DEADLINE_MS, min_brokers=2)
    assert len(cluster.requests) == 1


async def test_a_broker_without_its_topics_does_not_start() -> None:
    cluster = Cluster(*1_000 * [ErrorCode.INVALID_REPLICATION_FACTOR])
    with pytest.raises(
        StartError, match=r"klamm\.create\.topics: not created within 100 ms: orders"
    ):
        await initial_topics.create(TOPICS, cluster, cluster, 100)
    cluster = Cluster(ErrorCode.INVALID_TOPIC_EXCEPTION)
    with pytest.raises(StartError, match=r"orders: .*INVALID_TOPIC_EXCEPTION"):
        await initial_topics.create(TOPICS, cluster, cluster, DEADLINE_MS)
