"""Small stories with transactions, in which `stragglers` holds back one message.

Each story copies records to `out`, and commits the group's offset of `in` in the same transaction.
At its end, consumers must get exactly the committed copies, and the group its last offset. The
leader of `out`, the group's coordinator and the first producer's coordinator are three brokers.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from itertools import count
from typing import Any

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_OFFSET
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from klamm.protocol.messages.leave_group import LeaveGroupRequest
from klamm.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from klamm.protocol.messages.sync_group import SyncGroupRequest
from klamm.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from klamm.storage.records import NewRecord
from tests.sim.brokers.applications import FENCED, IN, OUT, Transactional
from tests.sim.brokers.client import Client, RefusedError, top_code
from tests.sim.brokers.copies import IN_SYNC
from tests.sim.brokers.world import BROKERS, PARTITIONS, BrokersWorld, Scenario

TIMEOUT_MS = 60_000
"""Of transactions and of members: no story takes so long."""

HEAD_START_S = 0.05
"""Within this time, a client's requests are answered unless one is held back."""

READ_S_MAX = 10.0
LAST = b"last"


def _name_in(partition: int, prefix: str) -> str:
    """A group id or transactional id whose coordinator leads this partition."""
    names = (f"{prefix}-{number}" for number in count())
    return next(name for name in names if partition_of(name, PARTITIONS) == partition)


GROUP = _name_in(0, "group")


def _of_rows(response: Any) -> Iterable[int]:
    rows = (row.error_code for topic in response.topics for row in topic.partitions)
    return getattr(response, "error_code", ErrorCode.NONE), *rows


class Copier(Transactional):
    """A transactional producer, which may also be a member of the group."""

    def __init__(self, world: BrokersWorld, coordinator_partition: int, version: int = 2) -> None:
        super().__init__(world)
        self._version = version
        """The transaction version."""
        self.name = _name_in(coordinator_partition, "copier")
        self._sequence = 0
        self._member_id = ""
        self._generation = -1

    async def start(self) -> None:
        self.producer = await self.begin(self.name, TIMEOUT_MS)

    async def write(self, value: bytes) -> None:
        sequence = self._sequence
        self._sequence += 1
        records = [NewRecord(value, key=value)]
        if self._version < 2:
            await self.add_partitions(self.name, self.producer, OUT, [0])
        version = 11 if self._version < 2 else 12
        await self.append(0, OUT, records, self.producer, sequence, self.name, version)

    async def commit_offset(self, offset: int) -> None:
        if self._version < 2:
            await self.add_offsets(self.name, self.producer, GROUP)
        row = TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
        request = TxnOffsetCommitRequest(
            transactional_id=self.name,
            group_id=GROUP,
            producer_id=self.producer.producer_id,
            producer_epoch=self.producer.epoch,
            generation_id=self._generation,
            member_id=self._member_id,
            topics=[TxnOffsetCommitRequestTopic(name=IN, partitions=[row])],
        )
        key = ApiKey.TXN_OFFSET_COMMIT
        version = 3 if self._version < 2 else 5
        await self.coordinate(OFFSETS_TOPIC, GROUP, key, version, request, _of_rows)

    async def finish(self, is_commit: bool) -> None:
        if self._version < 2:
            await self.end(self.name, self.producer, is_commit=is_commit)
            return
        self.producer = await self.end(self.name, self.producer, is_commit=is_commit, version=5)
        self._sequence = 0

    async def stable_offset(self) -> int:
        topics = [OffsetFetchRequestTopic(name=IN, partition_indexes=[0])]
        request = OffsetFetchRequest(group_id=GROUP, topics=topics, require_stable=True)
        key = ApiKey.OFFSET_FETCH
        response = await self.coordinate(OFFSETS_TOPIC, GROUP, key, 7, request, _of_rows)
        return int(response.topics[0].partitions[0].committed_offset)

    async def join(self) -> None:
        """Become the only member of the group."""
        request = JoinGroupRequest(
            group_id=GROUP,
            session_timeout_ms=TIMEOUT_MS,
            rebalance_timeout_ms=TIMEOUT_MS,
            protocol_type="copiers",
            protocols=[JoinGroupRequestProtocol(name="all")],
        )
        joined = await self._ask_group(ApiKey.JOIN_GROUP, 3, request)
        self._member_id = joined.member_id
        self._generation = joined.generation_id
        sync = SyncGroupRequest(
            group_id=GROUP, generation_id=self._generation, member_id=self._member_id
        )
        await self._ask_group(ApiKey.SYNC_GROUP, 3, sync)

    async def be_removed(self) -> None:
        """As after its session timeout: the member does not learn of it."""
        request = LeaveGroupRequest(group_id=GROUP, member_id=self._member_id)
        with suppress(RefusedError):  # The retry of a request that has removed it.
            await self._ask_group(ApiKey.LEAVE_GROUP, 2, request)

    async def _ask_group(self, key: ApiKey, version: int, request: object) -> Any:
        return await self.coordinate(OFFSETS_TOPIC, GROUP, key, version, request, top_code)


class Story(Scenario):
    """Its steps are the same in each run."""

    version = 2
    """The first producer's transaction version."""

    def __init__(self, world: BrokersWorld, before_step: Callable[[], Awaitable[None]]) -> None:
        """`before_step` is also awaited after the last step."""
        super().__init__(world)
        world.network.is_slow = False
        self.first = Copier(world, 0, self.version)
        self.second = Copier(world, 1)
        self._before_step = before_step

    async def tell(self) -> tuple[list[bytes], int]:
        """Take the steps. Returns the records and the offset that must be there in the end."""
        raise NotImplementedError("each story has its own steps")

    async def step(self, action: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        await self._before_step()
        return await action(*arguments)

    async def step_in_background(
        self, action: Callable[[], Coroutine[Any, Any, None]]
    ) -> "asyncio.Task[None]":
        """The next step begins when `action` is done, or waits for the message that is held."""
        await self._before_step()
        task = asyncio.create_task(action())
        await asyncio.wait([task], timeout=HEAD_START_S)
        return task

    def create_topics(self) -> None:
        one, two, three = BROKERS
        create = self.world.controllers.create_topic
        create(TRANSACTIONS_TOPIC, PARTITIONS, IN_SYNC, on=(three, one, two))
        create(OFFSETS_TOPIC, PARTITIONS, IN_SYNC, on=(two, three, one))
        for name in (IN, OUT):
            create(name, 1, IN_SYNC)

    async def create_again(self) -> None:
        """Replace `in` and `out`, and wait until all brokers know that."""
        controllers = self.world.controllers
        for name in (IN, OUT):
            controllers.delete_topic(name)
            controllers.create_topic(name, 1, IN_SYNC)
        end = controllers.end
        while any(broker.image.provenance.offset < end for broker in self.world.brokers.values()):
            await asyncio.sleep(0.01)

    async def judge(self) -> None:
        await self.first.start()
        await self.second.start()
        await self.first.stable_offset()  # Until the coordinator has loaded the groups.
        records, offset = await self.tell()
        await self._before_step()
        found = await self._read_all()
        assert found == records, f"consumers get {found}, and not {records}"
        found_offset = await self.first.stable_offset()
        assert found_offset == offset, f"the group is at {found_offset}, and not at {offset}"
        self.world.check()

    async def _write_unless_aborted(self) -> None:
        try:
            await self.first.write(b"former")
        except RefusedError as error:
            if error.code not in FENCED:
                raise

    async def _read_all(self) -> list[bytes]:
        reader = Client(self.world)
        await reader.append(0, OUT, [NewRecord(LAST, key=LAST)])
        values: list[bytes] = []
        position = 0
        deadline_s = self.world.loop.time() + READ_S_MAX
        while LAST not in values:
            assert self.world.loop.time() < deadline_s, f"a transaction stays open after {values}"
            found, position = await reader.read(OUT, 0, position)
            values += (record.value for record in found)
        return values[: values.index(LAST)]


class CommitThenAbort(Story):
    """Two transactions of one producer."""

    commits_first = True

    async def tell(self) -> tuple[list[bytes], int]:
        copier = self.first
        await self.step(copier.write, b"first")
        await self.step(copier.commit_offset, 1)
        await self.step(copier.finish, self.commits_first)
        await self.step(copier.write, b"second-a")
        await self.step(copier.commit_offset, 3)
        await self.step(copier.write, b"second-b")
        await self.step(copier.finish, not self.commits_first)
        return ([b"first"], 1) if self.commits_first else ([b"second-a", b"second-b"], 3)


class AbortThenCommit(CommitThenAbort):
    commits_first = False


class OlderCommitThenAbort(CommitThenAbort):
    """The same with a producer whose transactions all have the same epoch."""

    version = 0


class Pool(Story):
    """An application takes another producer for each transaction."""

    async def tell(self) -> tuple[list[bytes], int]:
        for offset, copier in enumerate((self.first, self.second), 1):
            await self.step(copier.write, b"%d" % offset)
            await self.step(copier.commit_offset, offset)
            await self.step(copier.finish, True)
        return [b"1", b"2"], 2


class Takeover(Story):
    """A member is replaced while it commits. Its successor copies what it has not committed."""

    async def tell(self) -> tuple[list[bytes], int]:
        await self.step(self.first.join)
        await self.step(self.first.write, b"copy")
        committing = await self.step_in_background(self._commit_if_member)
        await self.step(self.first.be_removed)
        await self.step(self.second.join)
        offset = await self.step(self.second.stable_offset)
        await self.step(self._copy_from, offset)
        await self.step(asyncio.wait_for, committing, None)
        return [b"copy"], 1

    async def _commit_if_member(self) -> None:
        try:
            await self.first.commit_offset(1)
        except RefusedError as error:
            if error.code not in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION):
                raise
            await self.first.finish(is_commit=False)
        else:
            await self.first.finish(is_commit=True)

    async def _copy_from(self, offset: int) -> None:
        if offset == NO_OFFSET:
            await self.second.write(b"copy")
            await self.second.commit_offset(1)
            await self.second.finish(is_commit=True)


class CreatedAgain(Story):
    """The topics are replaced between two transactions."""

    async def tell(self) -> tuple[list[bytes], int]:
        await self.use_former_topics()
        await self.step(self.create_again)
        offset = await self.step(self.first.stable_offset)
        assert offset == NO_OFFSET, f"the new topic begins with the offset {offset}"
        await self.step(self.first.write, b"new")
        await self.step(self.first.commit_offset, 1)
        await self.step(self.first.finish, True)
        return [b"new"], 1

    async def use_former_topics(self) -> None:
        await self.step(self.first.write, b"former")
        await self.step(self.first.commit_offset, 500)
        await self.step(self.first.finish, True)


class GivenUp(CreatedAgain):
    """The producer aborts its transaction on the former topics without waiting for its batch."""

    async def use_former_topics(self) -> None:
        await self.step_in_background(lambda: self.world.watched(self._write_unless_aborted()))
        await self.step(self.first.finish, False)
        await asyncio.sleep(HEAD_START_S)  # The markers arrive, unless one of them is held back.


class Zombie(Story):
    """A producer is fenced by its successor while it writes."""

    async def tell(self) -> tuple[list[bytes], int]:
        successor = Copier(self.world, 0)
        await self.step_in_background(lambda: self.world.watched(self._write_unless_aborted()))
        await self.step(successor.start)
        await self.step(successor.write, b"new")
        await self.step(successor.finish, True)
        return [b"new"], NO_OFFSET


STORIES: dict[str, type[Story]] = {
    "commit then abort": CommitThenAbort,
    "abort then commit": AbortThenCommit,
    "commit then abort before version 2": OlderCommitThenAbort,
    "pool": Pool,
    "takeover": Takeover,
    "created again": CreatedAgain,
    "given up": GivenUp,
    "zombie": Zombie,
}
