"""Brings replicas into the states that tests begin with: filled, restarted, leading, following."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from uuid import UUID

from broker.api import fetch
from broker.replica import leader
from broker.replica.context import PartitionFetchParams
from broker.replica.follower import PartitionResponse
from broker.replica.leader import LeaderState
from broker.replica.link import Link
from broker.replica.partition import Partition
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, NodeId, Offset, TopicId
from klamm.metadata.image import PartitionImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from tests.unit.broker.api.worlds import (
    EPOCHS,
    ME,
    THREE,
    TWO,
    Replicas,
    batch,
    context,
    partition_image,
)

OTHER_ID = TopicId(UUID(int=0xDEF))

HERE = partition_image()
ELSEWHERE = partition_image(replicas=(TWO, THREE), leader=TWO, leader_epoch=2, partition_epoch=2)
STRAY = "orders-0.0-stray"

ACTIVE = {ME: 11, TWO: 12, THREE: 13}
LAG_MS = 30_000
NOW_MS = 1_000_000


def append(replicas: Replicas, *values: bytes, **producer: int) -> None:
    for value in values:
        replicas.partition().append_as_leader(batch(value, **producer), requires_min_isr=False)


def directories(replicas: Replicas) -> list[str]:
    return sorted(path.name for path in replicas.directory.iterdir() if path.is_dir())


async def restarted(replicas: Replicas) -> Replicas:
    """Shut the broker down, and start it on the same disk."""
    await replicas.manager.stop()
    return await started(replicas)


async def started(replicas: Replicas) -> Replicas:
    again = Replicas(replicas.directory)
    await again.manager.load()
    return again


def response_to_fetch(
    leader: Partition, follower: Partition, broker_id: NodeId, broker_epoch: int, max_bytes: int
) -> tuple[PartitionResponse, bytes]:
    """Let a leader respond to a follower's next fetch. Returns the arguments for the follower's
    `on_fetch_response`."""
    position = follower.fetch_position()
    assert position is not None, f"broker {broker_id} does not fetch: {follower.offline_reason}"
    row = PartitionFetchParams(
        fetch_offset=position.fetch_offset,
        max_bytes=max_bytes,
        current_leader_epoch=position.current_leader_epoch,
        last_fetched_epoch=position.last_fetched_epoch,
        replica_id=broker_id,
        replica_epoch=broker_epoch,
        log_start_offset=follower.saved_start,
    )
    try:
        fetched = leader.read(row, at_least_one_batch=True)
    except ApiError as error:
        if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
            raise
        start = leader.log_start_offset
        return PartitionResponse(position=position, error=error.code, log_start_offset=start), b""
    assert isinstance(fetched.records, bytes)
    response = PartitionResponse(
        position=position,
        high_watermark=fetched.high_watermark,
        log_start_offset=fetched.log_start_offset,
        diverging=fetched.diverging,
        has_records=bool(fetched.records),
    )
    return response, fetched.records


class LocalLink:
    """A connection to a leader in the same process, which calls the real handler."""

    received_bytes = 0

    def __init__(self, leader: Replicas) -> None:
        self._leader = leader
        self._context = context(ApiKey.FETCH, 17)
        self._waiting: asyncio.Future[FetchResponse] | None = None
        self._closed = False

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        if self._closed:
            raise ConnectionResetError("closed")
        answer = fetch.handle(self._leader.services, self._context, request)
        if not isinstance(answer, Awaitable):
            await asyncio.sleep(0)
            return answer
        self._waiting = asyncio.ensure_future(answer)
        try:
            return await self._waiting
        except asyncio.CancelledError:
            if self._closed:
                raise ConnectionAbortedError("closed") from None
            raise

    def close(self) -> None:
        self._closed = True
        if self._waiting is not None:
            self._waiting.cancel()


@asynccontextmanager
async def two_brokers(tmp_path: Path, **keys: str) -> AsyncIterator[tuple[Replicas, Replicas]]:
    """Brokers ME and TWO, each of which can fetch from the other."""
    made: dict[str, Replicas] = {}

    async def connect(host: str, port: int) -> Link:
        return LocalLink(made[host])

    for id_ in (ME, TWO):
        directory = tmp_path / str(id_)
        directory.mkdir()
        replicas = made[f"broker-{id_}"] = Replicas(directory, node_id=str(id_), **keys)
        replicas.session.broker_epoch = EPOCHS[id_]
        replicas.manager._fetchers._connect = connect
    running = [asyncio.create_task(one_replicas.manager.run()) for one_replicas in made.values()]
    try:
        yield made["broker-1"], made["broker-2"]
    finally:
        for task in running:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


def lead(both: tuple[Replicas, Replicas], leader: NodeId, epoch: int, *partitions: int) -> None:
    for one_replicas in both:
        one_replicas.publish(
            *(
                partition_image(
                    index,
                    leader=leader,
                    leader_epoch=epoch,
                    partition_epoch=epoch,
                    replicas=(ME, TWO),
                )
                for index in partitions or (0,)
            )
        )


def register(replicas: Replicas, broker_epoch: int, history_id: int = 5) -> None:
    """Give the broker another registration in the next image."""
    own = replace(
        replicas.image.brokers[ME],
        broker_epoch=Offset(broker_epoch),
        history_id=UUID(int=history_id),
    )
    replicas.image = replace(replicas.image, brokers=replicas.image.brokers.set(ME, own))


def kept(replicas: Replicas) -> list[str]:
    """The directories that have the record, and are not about to be deleted."""
    segments = sorted(replicas.directory.glob("*/*.log"))
    names = [path.parent.name for path in segments if b"precious" in path.read_bytes()]
    return [name for name in names if not name.endswith("-delete")]


def fill(replicas: Replicas) -> None:
    replicas.publish(HERE)
    append(replicas, b"precious")


def led_image(
    isr: tuple[int, ...], partition_epoch: int = 7, leader_epoch: int = 3
) -> PartitionImage:
    return PartitionImage(
        partition=0,
        replicas=(ME, TWO, THREE),
        isr=tuple(map(NodeId, isr)),
        leader=ME,
        leader_epoch=Epoch(leader_epoch),
        partition_epoch=partition_epoch,
    )


def epoch_state(
    isr: tuple[int, ...] = (1, 2, 3), end: int = 10, high_watermark: int = 10, min_insync: int = 2
) -> LeaderState:
    state, _ = leader.become_leader(
        led_image(isr),
        me=ME,
        end_offset=Offset(end),
        flushed_offset=Offset(end),
        high_watermark=Offset(high_watermark),
        min_insync=min_insync,
        lag_time_max_ms=LAG_MS,
        now_ms=NOW_MS,
        active_brokers=ACTIVE,
    )
    return state
