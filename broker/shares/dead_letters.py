"""Writes the records that a share group has given up on to its dead-letter topic (KIP-1191).

    errors.deadletterqueue.topic.name          group config: the topic, created if necessary
    errors.deadletterqueue.copy.record.enable  group config: whether to copy the key and value
    __dlq.errors.*                             headers: the record's origin, and why it failed

Each share partition has at most one task for this, which writes its dead letters in batches. Only
WRITERS_MAX of these tasks have records in memory at a time.

Source: Kafka's ShareGroupDLQStateManager.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import islice

from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.configs import ShareConfigs
from broker.shares.deliveries import OffsetRun
from broker.shares.reading import OriginalRecords
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode, ResourceShortageError, StorageError
from klamm.common.ids import NO_EPOCH, Offset
from klamm.config.broker import BrokerConfig
from klamm.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.storage.record_batch import HEADER_BYTES, build_batch
from klamm.storage.records import CorruptBatchError, Header, NewRecord
from klamm.telemetry.logs import RetryLog, logger

_log = logger(__name__)

ATTEMPTS_MAX = 8
"""These attempts take 25 s, which gives a broker time to restart. Kafka tries for 15 s."""

RETRY_S = 0.2
"""Seconds before the second attempt; each later pause is twice as long."""

TIMEOUT_MS = 30_000
PRODUCE_VERSION = 12
CREATE_TOPICS_VERSION = 7

WRITERS_MAX = 4
"""Limit for the batches of dead letters that a broker prepares or sends at a time."""

LETTERS_MAX = 500
BATCH_BYTES_MAX = 1024 * 1024
"""Limits for a batch. Its last record can exceed the second one."""

ENABLE_CONFIG = "errors.deadletterqueue.group.enable"
"""The topic config that allows groups to write dead letters to the topic."""

REJECTED_MESSAGE = "Offset rejected by client."
DELIVERY_LIMIT_MESSAGE = "Offset delivery count exceeded the threshold."

_NO_COPY = NewRecord(None)


class _MisconfiguredError(Exception):
    """The configs do not allow writing the dead letters."""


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
        self._writers = asyncio.Semaphore(WRITERS_MAX)

    async def write(self, group_id: str, partition: Partition, runs: Sequence[OffsetRun]) -> None:
        """Write records to the dead-letter topic. If that is impossible, log why and let the group
        carry on, as in Kafka. After a failure, records may be written twice."""
        next_offset = runs[0].first
        attempts = 0
        log_fields = {"group": group_id, "partition": partition.name}
        retries = RetryLog(_log, "send dead letters", **log_fields)
        while next_offset <= runs[-1].last:
            try:
                next_offset = await self._write_batch(group_id, partition, runs, next_offset)
                attempts = 0
                retries.succeeded()
                continue
            except (_MisconfiguredError, OSError, ApiError, ResourceShortageError) as error:
                attempts += 1
                if attempts == ATTEMPTS_MAX or isinstance(error, _MisconfiguredError):
                    offsets = f"{next_offset} to {runs[-1].last}"
                    _log.error(
                        "failed to write dead letters", **log_fields, offsets=offsets, error=error
                    )
                    return
                retries.failed(error)
            await asyncio.sleep(RETRY_S * 2 ** (attempts - 1))

    async def _write_batch(
        self, group_id: str, partition: Partition, runs: Sequence[OffsetRun], first: int
    ) -> int:
        """Write as much as fits into a batch, from the offset `first`. Returns the next offset."""
        configs = self._configs(group_id)
        name = await self._ensure_topic(configs.dead_letters_topic)
        async with self._writers:
            remaining = (
                (offset, run)
                for run in runs
                for offset in range(max(first, run.first), run.last + 1)
            )
            run_by_offset = dict(islice(remaining, LETTERS_MAX))
            size_max = self._replicas.roles.topic_config(name).max_message_bytes - HEADER_BYTES
            originals: Mapping[int, NewRecord] = dict.fromkeys(run_by_offset, _NO_COPY)
            if configs.copies_dead_letters:
                originals = await _read_originals(
                    partition, run_by_offset, min(size_max, BATCH_BYTES_MAX)
                )
            letters: dict[int, NewRecord] = {}
            size_bytes = 0
            for offset, original in originals.items():
                headers = _headers(group_id, partition, offset, run_by_offset[offset])
                letter = NewRecord(original.value, original.key, headers)
                if _size_bytes(letter) > size_max:  # Its headers tell where the record is.
                    letter = NewRecord(None, None, headers)
                size_bytes += _size_bytes(letter)
                if letters and size_bytes > size_max:
                    break
                letters[offset] = letter
            await self._produce(name, partition, list(letters.values()))
        return max(letters) + 1

    async def _produce(self, name: str, source: Partition, letters: Sequence[NewRecord]) -> None:
        """Send a batch to the topic `name` as a client does, so that ACLs apply.

        Raises:
            ApiError, OSError: The batch may have been written anyway.
        """
        topic = self._replicas.image.topics.named(name)
        if topic is None:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{name} is being created")
        index = source.name.partition % len(topic.partitions)
        batch = build_batch(
            letters,
            base_offset=Offset(0),
            leader_epoch=NO_EPOCH,
            timestamp_ms=self._clock.wall_ms(),
        )
        partition_data = PartitionProduceData(index=index, records=memoryview(bytearray(batch)))
        request = ProduceRequest(
            acks=-1,
            timeout_ms=TIMEOUT_MS,
            topic_data=[TopicProduceData(name=name, partition_data=[partition_data])],
        )
        leader = topic.partitions[index].leader
        response = await self._peers.send(leader, PRODUCE_VERSION, request)
        result = response.responses[0].partition_responses[0]
        if result.error_code:
            raise _api_error(result.error_code, result.error_message, name, "WRITE")

    async def _ensure_topic(self, name: str) -> str:
        """The topic's name, after creating it if it does not exist.

        Raises:
            _MisconfiguredError, ApiError, OSError.
        """
        config = self._config
        image = self._replicas.image
        prefix = config.dynamic.errors_deadletterqueue_topic_name_prefix
        if not name or name.startswith("__") or not name.startswith(prefix):
            rule = f"it must start with {prefix!r}" if prefix else "it must not start with __"
            raise _MisconfiguredError(f"errors.deadletterqueue.topic.name is {name!r}, but {rule}")
        if image.topics.named(name) is not None:
            if not self._replicas.roles.topic_config(name).errors_deadletterqueue_group_enable:
                raise _MisconfiguredError(f"topic {name} does not have {ENABLE_CONFIG}=true")
            return name
        if not config.dynamic.errors_deadletterqueue_auto_create_topics_enable:
            key = "errors.deadletterqueue.auto.create.topics.enable"
            raise _MisconfiguredError(f"topic {name} does not exist, and {key} is false")
        configs = {ENABLE_CONFIG: "true", "message.timestamp.type": "CreateTime"}
        topic = CreatableTopic(
            name=name,
            num_partitions=-1,
            replication_factor=-1,
            configs=[CreatableTopicConfig(name=key, value=value) for key, value in configs.items()],
        )
        request = CreateTopicsRequest(topics=[topic], timeout_ms=TIMEOUT_MS)
        response = await self._peers.send(config.node_id, CREATE_TOPICS_VERSION, request)
        result = response.topics[0]
        if result.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
            raise _api_error(result.error_code, result.error_message, name, "CREATE")
        return name


def _api_error(code: int, message: str | None, topic: str, operation: str) -> ApiError:
    if code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
        message = f"add an ACL that allows {operation} on topic {topic} to the brokers' principal"
    return ApiError(ErrorCode(code), message or topic)


async def _read_originals(
    partition: Partition, run_by_offset: Mapping[int, OffsetRun], bytes_max: int
) -> dict[int, NewRecord]:
    """Read the keys and values at these offsets: the first one, and more up to about `bytes_max`. A
    deleted or unreadable record has neither.

    Raises:
        ResourceShortageError: The log cannot be read at the moment.
    """
    offsets = list(run_by_offset)
    originals = OriginalRecords(offsets, max(1, bytes_max))
    try:
        await originals.read(partition)
        end = originals.end_offset
    except ResourceShortageError:
        raise
    except (ApiError, OSError, CorruptBatchError, StorageError) as error:
        _log.warning(
            "writing dead letters without the original records",
            partition=partition.name,
            error=error,
        )
        # The records of later runs may be readable.
        end = next(
            run.last + 1 for run in run_by_offset.values() if run.last >= originals.end_offset
        )
    return {offset: originals.by_offset.get(offset, _NO_COPY) for offset in offsets if offset < end}


def _headers(
    group_id: str, partition: Partition, offset: int, run: OffsetRun
) -> tuple[Header, ...]:
    origin = {
        "topic": partition.name.topic,
        "partition": partition.name.partition,
        "offset": offset,
        "group": group_id,
        "delivery.count": run.delivery_count,
        "message": REJECTED_MESSAGE if run.is_rejected else DELIVERY_LIMIT_MESSAGE,
    }
    return tuple((f"__dlq.errors.{name}", str(value).encode()) for name, value in origin.items())


def _size_bytes(letter: NewRecord) -> int:
    """Estimate a dead letter's size in a batch."""
    headers = sum(len(name) + len(value or b"") + 4 for name, value in letter.headers)
    return len(letter.key or b"") + len(letter.value or b"") + headers + 32
