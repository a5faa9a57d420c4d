"""Decodes ("opens") the produced batches whose records must be checked before the append.

Most batches are appended without being decoded (see `admission.must_be_opened`). Of the rest, large
batches are decoded in the records thread. Small ones are decoded inline, which is faster than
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
from klamm.protocol.messages.produce import ProduceRequest

AT_ONCE_BYTES = 32 * 1024
"""The maximum total `admission.opening_cost` of batches that are opened inline. That takes up to a
millisecond."""

TRIP_S = 0.005
"""How much CPU time a request may use in the thread before other requests get a turn. A request's
batches share one trip to the thread, because each trip takes milliseconds on a busy broker."""

GROWN_BYTES_MAX = 64 * 1024 * 1024
"""How many bytes recompression (`compression.type`) may add to a request's batches, which are all
held in memory."""

Place = tuple[str, int]
"""Topic and partition."""

Errors = dict[Place, ApiError]
"""For each partition whose batch must not be appended, the reason."""


class Opened(NamedTuple):
    """The outcome of opening some batches. Each partition is in one of the two fields."""

    batches: dict[Place, memoryview]
    """The valid batches, to be appended in place of the originals."""
    errors: Errors


class Work(NamedTuple):
    cost: int
    """See `admission.opening_cost`."""
    size_bytes: int
    """The size of the batch as it was sent."""
    open: Callable[[], memoryview]
    """Opens the batch. It may raise `ApiError`."""


def to_open(
    services: BrokerServices, connection: ConnectionState, request: ProduceRequest
) -> dict[Place, Work]:
    """The batches that have to be opened. Empty for most requests."""
    found: dict[Place, Work] = {}
    is_exact = connection.is_exact
    must_be_opened = admission.must_be_opened
    partition_of = services.replicas.partition
    wall_ms = services.clock.wall_ms()
    for topic in request.topic_data:
        for row in topic.partition_data:
            partition = partition_of(topic.name, row.index)
            batch = row.records
            if partition is None or not isinstance(batch, memoryview) or not len(batch):
                continue
            config = partition.config
            if must_be_opened(config, is_exact=is_exact) or admission.is_too_new(
                batch, config, wall_ms
            ):
                work = partial(admission.prepare, batch, config, wall_ms, is_exact=is_exact)
                found[topic.name, row.index] = Work(admission.opening_cost(batch), len(batch), work)
    return found


def are_small(works: Mapping[Place, Work]) -> bool:
    """Whether these batches are small enough to be opened inline."""
    return sum(work.cost for work in works.values()) <= AT_ONCE_BYTES


def open_at_once(works: Mapping[Place, Work]) -> Opened:
    opened = Opened({}, {})
    for place, work in works.items():
        _open(place, work, opened)
    return opened


async def open_in_thread(works: Mapping[Place, Work]) -> Opened:
    """Open batches until they have grown by GROWN_BYTES_MAX. Clients resend the rest."""
    opened = Opened({}, {})
    left = deque(works.items())
    room_bytes = GROWN_BYTES_MAX
    while left and room_bytes > 0:
        room_bytes = await records_thread.run(_open_some, left, opened, room_bytes)
    why = f"compression.type adds over {GROWN_BYTES_MAX} bytes to the request's batches"
    for place, _ in left:
        opened.errors[place] = ApiError(ErrorCode.REQUEST_TIMED_OUT, why)
    return opened


def _open_some(left: deque[tuple[Place, Work]], opened: Opened, room_bytes: int) -> int:
    """Open batches from `left` into `opened` for TRIP_S, but at least one batch. Returns how many
    bytes the remaining batches may still grow by."""
    deadline_s = time.thread_time() + TRIP_S
    while left and room_bytes > 0:
        place, work = left.popleft()
        _open(place, work, opened)
        if place in opened.batches:
            room_bytes -= len(opened.batches[place]) - work.size_bytes
        if time.thread_time() >= deadline_s:
            break
    return room_bytes


def _open(place: Place, work: Work, opened: Opened) -> None:
    """Open one batch, and add it or its error to `opened`."""
    try:
        opened.batches[place] = work.open()
    except ApiError as error:
        # Its traceback, and that of its cause, would keep the decompressed records in memory.
        error.__cause__ = None
        error.__context__ = None
        opened.errors[place] = error.with_traceback(None)
