"""Decodes the produced batches whose records must be checked before the append.

Most batches are appended without being decoded (see `admission.must_be_decoded`). Of the rest,
large batches are decoded in the records thread. Small ones are decoded inline, which is faster than
switching threads.
"""

import time
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from broker import records_thread
from broker.api.context import BrokerServices, ConnectionState
from broker.replica import admission
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import PartitionKey
from klamm.protocol.messages.produce import ProduceRequest

INLINE_BYTES_MAX = 32 * 1024
"""The maximum total `admission.decoding_cost` of batches that are decoded inline. That takes up to
a millisecond."""

THREAD_SLICE_S = 0.005
"""How much CPU time a request may use in the thread before other requests get a turn. A request's
batches share one trip to the thread, because each trip takes milliseconds on a busy broker."""

GROWTH_BYTES_MAX = 64 * 1024 * 1024
"""How many bytes recompression (`compression.type`) may add to a request's batches, which are all
held in memory."""


Errors = dict[PartitionKey, ApiError]
"""For each partition whose batch must not be appended, the reason."""


class DecodeResult(NamedTuple):
    """The outcome of decoding some batches. Each partition is in one of the two fields."""

    batches: dict[PartitionKey, memoryview]
    """The valid batches, to be appended in place of the originals."""
    errors: Errors


class DecodeTask(NamedTuple):
    cost: int
    """See `admission.decoding_cost`."""
    size_bytes: int
    """The size of the batch as it was sent."""
    decode: Callable[[], memoryview]
    """Decodes the batch. It may raise `ApiError`."""


def find_decode_tasks(
    services: BrokerServices, connection: ConnectionState, request: ProduceRequest
) -> dict[PartitionKey, DecodeTask]:
    """The batches that have to be decoded. Empty for most requests."""
    tasks: dict[PartitionKey, DecodeTask] = {}
    trusts_max_timestamp = connection.trusts_max_timestamp
    must_be_decoded = admission.must_be_decoded
    partition_of = services.replicas.partition
    wall_ms = services.clock.wall_ms()
    for topic in request.topic_data:
        for partition_data in topic.partition_data:
            partition = partition_of(topic.name, partition_data.index)
            batch = partition_data.records
            if partition is None or not isinstance(batch, memoryview) or not len(batch):
                continue
            config = partition.config
            if must_be_decoded(
                config, trusts_max_timestamp=trusts_max_timestamp
            ) or admission.is_too_new(batch, config, wall_ms):
                decode = partial(
                    admission.prepare,
                    batch,
                    config,
                    wall_ms,
                    trusts_max_timestamp=trusts_max_timestamp,
                )
                tasks[topic.name, partition_data.index] = DecodeTask(
                    admission.decoding_cost(batch), len(batch), decode
                )
    return tasks


def are_small(tasks: Mapping[PartitionKey, DecodeTask]) -> bool:
    """Whether these batches are small enough to be decoded inline."""
    return sum(task.cost for task in tasks.values()) <= INLINE_BYTES_MAX


def decode_inline(tasks: Mapping[PartitionKey, DecodeTask]) -> DecodeResult:
    decoded = DecodeResult({}, {})
    for key, task in tasks.items():
        _decode(key, task, decoded)
    return decoded


async def decode_in_thread(tasks: Mapping[PartitionKey, DecodeTask]) -> DecodeResult:
    """Decode batches until they have grown by GROWTH_BYTES_MAX. Clients resend the rest."""
    decoded = DecodeResult({}, {})
    remaining = deque(tasks.items())
    growth_bytes_left = GROWTH_BYTES_MAX
    while remaining and growth_bytes_left > 0:
        growth_bytes_left = await records_thread.run(
            _decode_some, remaining, decoded, growth_bytes_left
        )
    why = f"compression.type adds over {GROWTH_BYTES_MAX} bytes to the request's batches"
    for key, _ in remaining:
        decoded.errors[key] = ApiError(ErrorCode.REQUEST_TIMED_OUT, why)
    return decoded


def _decode_some(
    remaining: deque[tuple[PartitionKey, DecodeTask]], decoded: DecodeResult, growth_bytes_left: int
) -> int:
    """Decode batches from `remaining` into `decoded` for THREAD_SLICE_S, but at least one batch.
    Returns how many bytes the remaining batches may still grow by."""
    deadline_s = time.thread_time() + THREAD_SLICE_S
    while remaining and growth_bytes_left > 0:
        key, task = remaining.popleft()
        _decode(key, task, decoded)
        if key in decoded.batches:
            growth_bytes_left -= len(decoded.batches[key]) - task.size_bytes
        if time.thread_time() >= deadline_s:
            break
    return growth_bytes_left


def _decode(key: PartitionKey, task: DecodeTask, decoded: DecodeResult) -> None:
    """Decode one batch, and add it or its error to `decoded`."""
    try:
        decoded.batches[key] = task.decode()
    except ApiError as error:
        # Its traceback, and that of its cause, would keep the decompressed records in memory.
        error.__cause__ = None
        error.__context__ = None
        decoded.errors[key] = error.with_traceback(None)
