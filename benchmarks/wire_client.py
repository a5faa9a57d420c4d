"""A small client of Kafka's protocol, for measuring clusters rather than clients.

Unlike librdkafka, it writes to many partitions in one request, as Java's producer does, and it
retries at a fixed short interval instead of backing off.
"""

import asyncio
import itertools
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple, Self, TypeVar

from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.api import ApiKey, Request, Response
from klamm.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from klamm.protocol.messages.describe_quorum import PartitionData
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponsePartition,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm_tools.admin_client.kafka_client import DESCRIBE_QUORUM

T = TypeVar("T")

DEADLINE_S = 900
"""For each operation of the client, with all its retries."""
REQUEST_TIMEOUT_MS = 30_000
RETRY_S = 0.02
RETRY_S_PER_PARTITION = 0.000_05
"""Added to RETRY_S for each partition that is asked about again, so that polling thousands of
partitions does not slow down the brokers."""
REPLICAS = 3
TOPICS_PER_REQUEST = 10
PARTITIONS_PER_REQUEST = 500
ACKS_ALL = -1
VERSIONS = {
    ApiKey.PRODUCE: 9,
    ApiKey.FETCH: 12,
    ApiKey.METADATA: 12,
    ApiKey.CREATE_TOPICS: 7,
    ApiKey.DESCRIBE_QUORUM: 1,
}

Condition = Callable[[MetadataResponsePartition], bool]


class Partition(NamedTuple):
    topic: str
    number: int


def is_in_sync(partition: MetadataResponsePartition) -> bool:
    """Whether the partition has a leader, and all replicas are in its ISR."""
    return partition.leader_id >= 0 and len(partition.isr_nodes) == REPLICAS


def does_without(broker: int) -> Condition:
    """The condition that a partition has a leader, and that `broker` has left its ISR."""
    return lambda partition: partition.leader_id >= 0 and broker not in partition.isr_nodes


def _chunks(items: Sequence[T], size: int) -> list[Sequence[T]]:
    return [items[first : first + size] for first in range(0, len(items), size)]


class Client:
    """Connections to brokers, for one task. Close it with `with`.

    All operations retry until they succeed, and raise TimeoutError after DEADLINE_S.
    """

    def __init__(self, addresses: Mapping[int, tuple[str, int]], source: int) -> None:
        """`addresses` has each broker's host and port. `source` gets all requests but Produce."""
        self.leaders: dict[Partition, int] = {}
        """The leaders according to the latest metadata."""
        self._addresses = addresses
        self._source = source
        self._links: dict[int, KafkaLink] = {}
        self._last_error = "none"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for link in self._links.values():
            link.close()

    async def wait_for_brokers(self) -> None:
        """Wait until all brokers are active."""
        async with self._deadline("waiting for all brokers"):
            while True:
                response = await self._ask(MetadataRequest(topics=[]))
                if len(response.brokers) == len(self._addresses):
                    return
                await asyncio.sleep(RETRY_S)

    async def create(self, topics: Sequence[str], partitions: int) -> None:
        """Create topics with this many partitions each, and REPLICAS replicas."""
        # A topic exists already if the response to an earlier attempt was lost.
        successes = {ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS}
        async with self._deadline("creating topics"):
            for names in _chunks(topics, TOPICS_PER_REQUEST):
                new_topics = [
                    CreatableTopic(
                        name=name, num_partitions=partitions, replication_factor=REPLICAS
                    )
                    for name in names
                ]
                request = CreateTopicsRequest(topics=new_topics, timeout_ms=REQUEST_TIMEOUT_MS)
                while True:
                    response = await self._ask(request)
                    errors = {topic.error_code for topic in response.topics} - successes
                    if not errors:
                        break
                    self._last_error = f"error codes {errors}"
                    await asyncio.sleep(RETRY_S)

    async def wait_until(self, topics: Sequence[str], condition: Condition) -> None:
        """Wait until all partitions of these topics meet a condition."""
        chunks = _chunks(topics, TOPICS_PER_REQUEST)
        good_in_a_row = 0
        async with self._deadline("waiting for leaders and ISRs"):
            for names in itertools.cycle(chunks):
                while True:
                    states = await self._describe(names)
                    is_complete = {partition.topic for partition in states} == set(names)
                    if is_complete and all(map(condition, states.values())):
                        break
                    good_in_a_row = 0
                    await asyncio.sleep(RETRY_S + RETRY_S_PER_PARTITION * len(states))
                good_in_a_row += 1
                if good_in_a_row == len(chunks):
                    return

    async def write(self, partitions: Iterable[Partition]) -> None:
        """Write one record with acks=all to each partition."""
        unwritten = set(partitions)
        async with self._deadline("writing"):
            if not all(partition in self.leaders for partition in unwritten):
                await self.find_leaders({partition.topic for partition in unwritten})
            while True:
                by_leader = defaultdict(list)
                for partition in sorted(unwritten):
                    by_leader[self.leaders.get(partition)].append(partition)
                writes = (self._produce(broker, by_leader[broker]) for broker in self._addresses)
                unwritten.difference_update(*await asyncio.gather(*writes))
                if not unwritten:
                    return
                await asyncio.sleep(RETRY_S + RETRY_S_PER_PARTITION * len(unwritten))
                await self.find_leaders({partition.topic for partition in unwritten})

    async def poll(self, topic: str, wait_ms: int) -> None:
        """Fetch from offset 0 of the topic's partitions that the source leads, according to
        `leaders`. Like librdkafka, it asks for no fetch session. The response is discarded."""
        partitions = [
            FetchPartition(partition=partition.number, partition_max_bytes=1 << 20)
            for partition, leader in self.leaders.items()
            if partition.topic == topic and leader == self._source
        ]
        topics = [FetchTopic(topic=topic, partitions=partitions)]
        request = FetchRequest(max_wait_ms=wait_ms, min_bytes=1, topics=topics)
        async with self._deadline("polling"):
            await self._ask(request)

    async def find_leaders(self, topics: Collection[str]) -> None:
        """Update `leaders` for these topics."""
        async with self._deadline("finding leaders"):
            for names in _chunks(sorted(topics), TOPICS_PER_REQUEST):
                await self._describe(names)

    async def wait_for_quorum(self) -> int:
        """Wait until all controllers have caught up. Returns the id of the active one."""
        async with self._deadline("waiting for the controllers"):
            # A record beyond the present end shows that each controller has fetched since now.
            offset = (await self._describe_quorum()).high_watermark + 1
            while True:
                quorum = await self._describe_quorum()
                if all(voter.log_end_offset >= offset for voter in quorum.current_voters):
                    return quorum.leader_id
                await asyncio.sleep(RETRY_S)

    async def _describe_quorum(self) -> PartitionData:
        while True:
            response = await self._ask(DESCRIBE_QUORUM)
            if not response.error_code:
                quorum: PartitionData = response.topics[0].partitions[0]
                if not quorum.error_code:
                    return quorum
            await asyncio.sleep(RETRY_S)

    async def _describe(self, topics: Iterable[str]) -> dict[Partition, MetadataResponsePartition]:
        request = MetadataRequest(
            topics=[MetadataRequestTopic(name=name) for name in topics],
            allow_auto_topic_creation=False,
        )
        response = await self._ask(request)
        states = {
            Partition(topic.name or "", state.partition_index): state
            for topic in response.topics
            for state in topic.partitions
        }
        self.leaders.update({partition: state.leader_id for partition, state in states.items()})
        return states

    async def _produce(self, broker: int, partitions: Sequence[Partition]) -> list[Partition]:
        """Try once to write to partitions of one leader. Returns those that took the record."""
        written = []
        for chunk in _chunks(partitions, PARTITIONS_PER_REQUEST):
            try:
                response = await self._send(broker, produce_request(chunk))
            except OSError:
                break
            for topic in response.responses:
                for result in topic.partition_responses:
                    if result.error_code:
                        self._last_error = f"error code {result.error_code}"
                    else:
                        written.append(Partition(topic.name, result.index))
        return written

    async def _ask(self, request: Request[Response]) -> Response:
        """Send a request to the source until it responds."""
        while True:
            try:
                return await self._send(self._source, request)
            except OSError:
                await asyncio.sleep(RETRY_S)

    async def _send(self, broker: int, request: Request[Response]) -> Response:
        timeout_ms = 2 * REQUEST_TIMEOUT_MS
        try:
            if broker not in self._links:
                host, port = self._addresses[broker]
                self._links[broker] = await KafkaLink.connect("benchmark", host, port, timeout_ms)
            return await self._links[broker].send(VERSIONS[request.api_key], request, timeout_ms)
        except OSError as error:
            self._last_error = f"broker {broker}: {error}"
            if broker in self._links:
                self._links.pop(broker).close()
            raise

    @asynccontextmanager
    async def _deadline(self, what: str) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(DEADLINE_S):
                yield
        except TimeoutError:
            message = f"{what} took more than {DEADLINE_S} s; last error: {self._last_error}"
            raise TimeoutError(message) from None


def produce_request(partitions: Iterable[Partition]) -> ProduceRequest:
    """A request with acks=all, and with one small record for each partition."""
    now_ms = int(time.time() * 1_000)
    batch = build_batch(
        [NewRecord(bytes(10))], base_offset=Offset(0), leader_epoch=Epoch(-1), timestamp_ms=now_ms
    )
    by_topic = defaultdict(list)
    for topic, number in partitions:
        by_topic[topic].append(PartitionProduceData(index=number, records=batch))
    topics = [TopicProduceData(name=name, partition_data=data) for name, data in by_topic.items()]
    return ProduceRequest(acks=ACKS_ALL, timeout_ms=REQUEST_TIMEOUT_MS, topic_data=topics)
