"""Writes records that a share group has given up to the group's topic for dead letters (KIP-1191).

    errors.deadletterqueue.topic.name          of the group; it is created if need be
    errors.deadletterqueue.copy.record.enable  of the group: with the record's key and value
    headers __dlq.errors.*                     where the record comes from, and why it is here

Source: Kafka's ShareGroupDLQStateManager.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from broker import records_thread
from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.configs import ShareConfigs
from broker.shares.deliveries import Run
from klamm.common.clock import Clock
from klamm.common.config.broker import BrokerConfig
from klamm.common.errors import ApiError, ErrorCode, StorageError
from klamm.common.ids import NO_EPOCH, Offset
from klamm.common.log.record_batch import HEADER_BYTES, build_batch, iter_batches, read_records
from klamm.common.log.records import CorruptBatchError, NewRecord, Record
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from klamm.common.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.common.telemetry.logs import logger

_log = logger(__name__)

ATTEMPTS_MAX = 8
"""They take 25 s, in which a broker can restart. Kafka tries for 15 s."""

TRY_AGAIN_S = 0.2
"""Seconds before the second attempt; each later pause is twice as long."""

TIMEOUT_MS = 30_000
PRODUCE_VERSION = 12
CREATE_TOPICS_VERSION = 7

READ_BYTES = 1024 * 1024
"""Limit for the original records that are copied at a time."""

ENABLED = "errors.deadletterqueue.group.enable"
"""The config of a topic that allows groups to write dead letters to it."""

REJECTED = "Offset rejected by client."
TOO_OFTEN = "Offset delivery count exceeded the threshold."


class _ImpossibleError(Exception):
    """The configs do not allow it."""


class DeadLetters:
    """Writes dead letters for all share groups of one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        replicas: ReplicaManager,
        clock: Clock,
        peers: Peers,
        configs: Callable[[str], ShareConfigs],
    ) -> None:
        self._config = config
        self._replicas = replicas
        self._clock = clock
        self._peers = peers
        self._configs = configs

    async def write(self, group_id: str, partition: Partition, run: Run) -> None:
        """Write records to the topic for dead letters. If that is not possible, log why: the group
        goes on, as in Kafka. After a failure, they may be there twice."""
        next_offset = run.first
        pause_s = TRY_AGAIN_S
        attempts = 0
        while next_offset <= run.last:
            try:
                next_offset = await self._write_some(group_id, partition, run, next_offset)
                pause_s = TRY_AGAIN_S
                attempts = 0
                continue
            except _ImpossibleError as error:
                reason: object = error
                attempts = ATTEMPTS_MAX
            except (OSError, ApiError) as error:
                reason = error
                attempts = attempts + 1
            if attempts == ATTEMPTS_MAX:
                name = partition.name
                offsets = f"{next_offset} to {run.last}"
                _log.error(
                    "failed to write dead letters",
                    group=group_id,
                    partition=name,
                    offsets=offsets,
                    error=reason,
                )
                return
            await asyncio.sleep(pause_s)
            pause_s *= 2

    async def _write_some(self, group_id: str, partition: Partition, run: Run, first: int) -> int:
        """Write as much as fits into a batch. Returns the next offset."""
        configs = self._configs(group_id)
        name = await self._topic(configs.dead_letters_topic)
        image = self._replicas.image
        topic = image.topics.named(name)
        if topic is None:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{name} is being created")
        index = partition.name.partition % len(topic.partitions)
        originals: dict[int, Record] = {}
        if configs.copies_dead_letters:
            originals = await self._originals(partition, first, run.last)
        size_max = self._replicas.topic_config(name).max_message_bytes - HEADER_BYTES
        letters: list[NewRecord] = []
        size_bytes = 0
        for letter in self._letters(group_id, partition, run, first, originals):
            if _size_bytes(letter) > size_max:  # Its headers tell where the record is.
                letter = letter._replace(key=None, value=None)
            size_bytes += _size_bytes(letter)
            if letters and size_bytes > size_max:
                break
            letters.append(letter)
        batch = build_batch(
            letters,
            base_offset=Offset(0),
            leader_epoch=NO_EPOCH,
            timestamp_ms=self._clock.wall_ms(),
        )
        row = PartitionProduceData(index=index, records=memoryview(bytearray(batch)))
        request = ProduceRequest(
            acks=-1,
            timeout_ms=TIMEOUT_MS,
            topic_data=[TopicProduceData(name=name, partition_data=[row])],
        )
        leader = topic.partitions[index].leader
        response = await self._peers.ask(leader, ApiKey.PRODUCE, PRODUCE_VERSION, request)
        result = response.responses[0].partition_responses[0]
        if result.error_code:
            raise ApiError(ErrorCode(result.error_code), result.error_message or name)
        return first + len(letters)

    async def _topic(self, name: str) -> str:
        """The topic's name, after creating it if it does not exist.

        Raises:
            _ImpossibleError, ApiError, OSError.
        """
        config = self._config
        image = self._replicas.image
        prefix = config.dynamic.errors_deadletterqueue_topic_name_prefix
        if not name or name.startswith("__") or not name.startswith(prefix):
            rule = f"it must start with {prefix!r}" if prefix else "it must not start with __"
            raise _ImpossibleError(f"errors.deadletterqueue.topic.name is {name!r}, but {rule}")
        if image.topics.named(name) is not None:
            if not self._replicas.topic_config(name).errors_deadletterqueue_group_enable:
                raise _ImpossibleError(f"topic {name} does not have {ENABLED}=true")
            return name
        if not config.dynamic.errors_deadletterqueue_auto_create_topics_enable:
            key = "errors.deadletterqueue.auto.create.topics.enable"
            raise _ImpossibleError(f"topic {name} does not exist, and {key} is false")
        configs = {ENABLED: "true", "message.timestamp.type": "CreateTime"}
        topic = CreatableTopic(
            name=name,
            num_partitions=-1,
            replication_factor=-1,
            configs=[CreatableTopicConfig(name=key, value=value) for key, value in configs.items()],
        )
        request = CreateTopicsRequest(topics=[topic], timeout_ms=TIMEOUT_MS)
        response = await self._peers.ask(
            config.node_id, ApiKey.CREATE_TOPICS, CREATE_TOPICS_VERSION, request
        )
        result = response.topics[0]
        if result.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
            raise ApiError(ErrorCode(result.error_code), result.error_message or name)
        return name

    @staticmethod
    async def _originals(partition: Partition, first: int, last: int) -> dict[int, Record]:
        """The original records, as far as they fit into READ_BYTES. Empty if they are gone."""
        start = max(Offset(first), partition.log_start_offset)
        if start > last:
            return {}
        try:
            data = await partition.old_data.read(partial(partition.log.read, start, READ_BYTES))
            return await records_thread.run(_records_between, data, first, last)
        except (ApiError, OSError, CorruptBatchError, StorageError) as error:
            _log.warning(
                "writing dead letters without the original records",
                partition=partition.name,
                error=error,
            )
            return {}

    def _letters(
        self,
        group_id: str,
        partition: Partition,
        run: Run,
        first: int,
        originals: Mapping[int, Record],
    ) -> Iterator[NewRecord]:
        """One record for each offset."""
        last = max(originals, default=run.last)
        for offset in range(first, last + 1):
            origin = {
                "topic": partition.name.topic,
                "partition": partition.name.partition,
                "offset": offset,
                "group": group_id,
                "delivery.count": run.deliveries,
                "message": REJECTED if run.is_rejected else TOO_OFTEN,
            }
            headers = tuple(
                (f"__dlq.errors.{name}", str(value).encode()) for name, value in origin.items()
            )
            original = originals.get(offset)
            yield NewRecord(
                key=original and original.key, value=original and original.value, headers=headers
            )


def _records_between(data: bytes, first: int, last: int) -> dict[int, Record]:
    """The records of these batches from offset `first` to `last`, by their offsets."""
    return {
        record.offset: record
        for header, batch in iter_batches(data)
        if not header.is_control
        for record in read_records(batch)
        if first <= record.offset <= last
    }


def _size_bytes(letter: NewRecord) -> int:
    """About as much as it takes in a batch."""
    headers = sum(len(name) + len(value or b"") + 4 for name, value in letter.headers)
    return len(letter.key or b"") + len(letter.value or b"") + headers + 32
