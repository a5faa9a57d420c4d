"""One partition for one share group, on a real replica: what members wait for, when it ends, and
what the group's coordinator gets to store."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from broker.replica.partition import Partition
from broker.shares.deliveries import (
    Acknowledgement,
    AcknowledgeType,
    AcquiredRange,
    AcquireLimits,
    DeliveryLimits,
    OffsetRun,
    RecordState,
)
from broker.shares.selection import FetchBudget
from broker.shares.share_partition import SharePartition, SharePartitionServices, StoredDeliveries
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image

GROUP = "workers"


@dataclass
class Coordinator:
    """Keeps the deliveries of one partition."""

    stored: StoredDeliveries = field(
        default_factory=lambda: StoredDeliveries(state_epoch=0, start=0, runs=[])
    )
    is_away: bool = False
    """Writes fail, and are kept in `late`."""
    late: list[StoredDeliveries] = field(default_factory=list)

    async def read(self, group_id: str, partition: Partition) -> StoredDeliveries:
        self.stored = replace(self.stored, state_epoch=self.stored.state_epoch + 1)
        return self.stored

    async def write(self, group_id: str, partition: Partition, stored: StoredDeliveries) -> None:
        if self.is_away:
            self.late.append(stored)
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "not known to be written")
        if stored.state_epoch != self.stored.state_epoch:
            raise ApiError(ErrorCode.FENCED_STATE_EPOCH, "late")
        self.stored = stored


class PartitionLeader:
    """A partition with ten records, of which a share group reads."""

    def __init__(self, directory: Path) -> None:
        self.replicas = Replicas(directory)
        self.coordinator = Coordinator()
        self.ended: list[SharePartition] = []
        self.limits = DeliveryLimits()
        self.dead: list[tuple[int, int]] = []
        self.rejected: list[int] = []
        """The first offsets of the dead letters whose reason is a rejection."""
        self.has_readers = True
        """Whether a member has a session with the partition."""

    async def begin(self) -> SharePartition:
        await self.replicas.manager.load()
        self.replicas.publish(partition_image(isr=(ME,)))
        found = self.replicas.partition()
        for number in range(10):
            found.append_as_leader(batch(b"%d" % number), requires_min_isr=False)
        return await self.loaded(found)

    async def loaded(self, partition: Partition) -> SharePartition:
        async def first_offset(*_: object) -> Offset:
            return Offset(0)

        async def write_dead_letters(_: str, __: Partition, runs: Sequence[OffsetRun]) -> None:
            self.dead += [(run.first, run.last) for run in runs]
            self.rejected += [run.first for run in runs if run.is_rejected]

        services = SharePartitionServices(
            storage=self.coordinator,
            clock=self.replicas.clock,
            limits=lambda _: self.limits,
            first_offset=first_offset,
            write_dead_letters=write_dead_letters,
            has_readers=lambda *_: self.has_readers,
            on_end=self.ended.append,
            timeout_ms=DEADLINE_MS,
        )
        shared = SharePartition(GROUP, partition, services)
        await wait_until(lambda: take(shared, "nobody", 0) is not None)
        return shared


async def accept(shared: SharePartition, member: str, first: int, last: int) -> None:
    await shared.acknowledge(member, [Acknowledgement(first, last, [AcknowledgeType.ACCEPT])])


def take(shared: SharePartition, member: str, records_max: int) -> list[AcquiredRange] | None:
    """Acquire up to so many records. None: there are none."""
    selection = shared.read(FetchBudget(records_max, 1_000, 100), is_read_committed=False)
    if selection is None:
        return None
    return shared.acquire(member, selection, AcquireLimits(records_max, 100, is_strict=True))


@pytest.fixture
def leader(tmp_path: Path) -> PartitionLeader:
    return PartitionLeader(tmp_path)


async def test_it_ends_with_the_leadership(leader: PartitionLeader) -> None:
    """The replica goes on: it follows the next leader."""
    shared = await leader.begin()
    woken: list[bool] = []
    shared.waiters[lambda: woken.append(True)] = None
    leader.replicas.publish(partition_image(leader=TWO, leader_epoch=2, partition_epoch=2))
    assert woken
    assert leader.ended == [shared]
    with pytest.raises(ApiError) as raised:
        take(shared, "a", 1)
    assert raised.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_it_ends_when_nobody_reads_it_or_can_acknowledge_anything(
    leader: PartitionLeader,
) -> None:
    shared = await leader.begin()
    assert take(shared, "a", 2) == [AcquiredRange(0, 1, 1)]
    leader.has_readers = False
    shared.end_if_idle()
    assert not leader.ended, "the member still has records"
    await accept(shared, "a", 0, 1)
    await wait_until(lambda: leader.ended)
    assert leader.coordinator.stored.start == 2


async def test_a_late_write_undoes_nothing(leader: PartitionLeader) -> None:
    """The first write gets lost on the way, and arrives after the second one."""
    shared = await leader.begin()
    take(shared, "a", 3)
    leader.coordinator.is_away = True
    first = asyncio.create_task(accept(shared, "a", 0, 0))
    await wait_until(lambda: leader.coordinator.late)
    second = asyncio.create_task(accept(shared, "a", 1, 2))
    leader.coordinator.is_away = False
    await asyncio.gather(first, second)
    assert leader.coordinator.stored.start == 3
    with pytest.raises(ApiError, match="FENCED_STATE_EPOCH"):
        await leader.coordinator.write(GROUP, shared.partition, leader.coordinator.late[0])


async def test_a_late_read_ends_nothing(leader: PartitionLeader) -> None:
    shared = await leader.begin()
    take(shared, "a", 3)
    await leader.coordinator.read(GROUP, shared.partition)
    await accept(shared, "a", 0, 0)
    await accept(shared, "a", 1, 2)
    assert leader.coordinator.stored.start == 3


async def test_it_ends_if_offsets_were_altered_while_the_coordinator_was_away(
    leader: PartitionLeader,
) -> None:
    shared = await leader.begin()
    take(shared, "a", 1)
    leader.coordinator.is_away = True
    accepting = asyncio.create_task(accept(shared, "a", 0, 0))
    await wait_until(lambda: leader.coordinator.late)
    leader.coordinator.stored = StoredDeliveries(state_epoch=9, start=7, runs=[])
    leader.coordinator.is_away = False
    with pytest.raises(ApiError, match="altered"):
        await accepting
    assert leader.coordinator.stored.start == 7


async def test_the_next_leader_writes_the_dead_letters_that_are_left(
    leader: PartitionLeader,
) -> None:
    runs = [OffsetRun(1, 2, RecordState.ARCHIVING, 5)]
    leader.coordinator.stored = StoredDeliveries(state_epoch=0, start=1, runs=runs)
    await leader.begin()
    await wait_until(lambda: leader.coordinator.stored.start == 3)
    assert leader.dead == [(1, 2)]


async def test_the_next_leader_knows_which_dead_letters_were_rejected(
    leader: PartitionLeader,
) -> None:
    runs = [OffsetRun(1, 1, RecordState.ARCHIVING, 5), OffsetRun(2, 2, RecordState.ARCHIVING, 4)]
    leader.coordinator.stored = StoredDeliveries(state_epoch=0, start=1, runs=runs)
    await leader.begin()
    await wait_until(lambda: leader.coordinator.stored.start == 3)
    assert leader.rejected == [2]


async def test_the_coordinator_learns_that_records_were_deleted(leader: PartitionLeader) -> None:
    """Otherwise, the group would seem to be behind."""
    shared = await leader.begin()
    shared.partition.delete_before(Offset(10))
    assert take(shared, "a", 1) is None
    await wait_until(lambda: leader.coordinator.stored.start == 10)
