"""A bug that affects one group or transaction does not keep its coordinator from serving others.

The bugs are planted for the entry ODD, which comes first in its partition.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from broker.coordination.coordinated_partition import Entry
from broker.groups import group_partition
from broker.groups.classic import ClassicGroup
from broker.groups.coordinator import GroupCoordinator
from broker.groups.group_partition import GroupPartition
from broker.transactions import state, transaction_partition
from broker.transactions.state import Transaction, TransactionStatus
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.protocol.messages.sync_group import SyncGroupRequest
from klamm.v1 import admin_pb2 as pb
from tests.coordinator_errors import count_coordinator_errors
from tests.deadline import wait_until
from tests.unit.broker.api.asking import ask, message
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.groups.coordinator import commit, committed, join, next_coordinator
from tests.unit.broker.transactions import steps

ODD = "odd"
ODD_PRODUCER_ID = 1


@pytest.fixture(autouse=True)
def no_coordinator_errors() -> None:
    """Replace the check of all other tests, because these cause such errors on purpose."""


@pytest.fixture
async def one(tmp_path: Path) -> AsyncIterator[OneBroker]:
    """A broker whose coordinators have one partition each."""
    broker = OneBroker(
        tmp_path, offsets_topic_num_partitions="1", transaction_state_log_num_partitions="1"
    )
    async with broker.serving():
        topic = pb.NewTopic(name="t", num_partitions=2, replication_factor=1)
        await broker.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
        for kind in (0, 1):
            find = FindCoordinatorRequest(key="g", key_type=kind)
            await ask(broker, ApiKey.FIND_COORDINATOR, find, 1)
        await steps.loaded(broker)
        yield broker


def plant(
    monkeypatch: pytest.MonkeyPatch,
    owner: object,
    name: str,
    applies: Callable[..., bool],
    error: Exception | None = None,
) -> None:
    """Make a function raise an error whenever `applies` is true for its arguments."""
    real = getattr(owner, name)

    def fail(*arguments: Any) -> Any:
        if applies(*arguments):
            raise error or RuntimeError("planted")
        return real(*arguments)

    monkeypatch.setattr(owner, name, fail)


def is_odd_group(group: ClassicGroup, *_: object) -> bool:
    return group.group_id == ODD


def is_odd_entry(_: GroupCoordinator, __: GroupPartition, entry: Any) -> bool:
    return is_odd_group(entry.group)


def is_odd_transaction(transaction: Transaction, *_: object) -> bool:
    return transaction.producer_id == ODD_PRODUCER_ID


def logged(caplog: pytest.LogCaptureFixture) -> list[tuple[str, str]]:
    """Return the message and the entry's id for each error that was logged with a traceback."""
    return [
        (record.message, vars(record)["fields"]["id"])
        for record in caplog.records
        if record.levelno == logging.ERROR and record.exc_info
    ]


async def add_odd_member(one: OneBroker) -> None:
    joined = await join(one, group_id=ODD)
    sync = SyncGroupRequest(group_id=ODD, generation_id=1, member_id=joined.member_id)
    assert (await ask(one, ApiKey.SYNC_GROUP, sync, 4)).error_code == ErrorCode.NONE


async def add_expired_offsets(one: OneBroker) -> None:
    topics = [{"name": "t", "partitions": [{"committed_offset": 5}]}]
    for group_id in (ODD, "g"):
        fields = {"group_id": group_id, "retention_time_ms": 0, "topics": topics}
        await ask(one, ApiKey.OFFSET_COMMIT, message(ApiKey.OFFSET_COMMIT, fields), 4)


def add_old_transactions(one: OneBroker, status: TransactionStatus) -> None:
    for producer_id, name in enumerate((ODD, "other"), ODD_PRODUCER_ID):
        transaction = Transaction(
            producer_id=producer_id, epoch=0, timeout_ms=1, last_update_ms=0, status=status
        )
        one.transactions.coordinator.partitions.for_index(0).write(Entry(), [(name, transaction)])


def status_of(one: OneBroker, name: str) -> TransactionStatus | None:
    known = one.transactions.coordinator.partitions.for_index(0).entry(name).transaction
    return None if known is None else known.status


async def test_a_partition_loads_although_a_group_cannot_be_resumed(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await add_odd_member(one)
    assert await commit(one) is ErrorCode.NONE
    count_before = count_coordinator_errors()
    plant(monkeypatch, ClassicGroup, "resume", is_odd_group)
    await next_coordinator(one)
    assert (1, 5, "m") in await committed(one)
    assert await commit(one) is ErrorCode.NONE
    assert logged(caplog) == [("failed to resume a group", ODD)]
    assert count_coordinator_errors() == count_before + 1


async def test_expiring_members_is_retried_and_logged_once(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(group_partition, "ERROR_RETRY_MS", 1)
    await add_odd_member(one)
    count_before = count_coordinator_errors()
    with monkeypatch.context() as while_broken:
        plant(while_broken, ClassicGroup, "on_timer", is_odd_group)
        await one.groups.expire_now()
        await wait_until(lambda: count_coordinator_errors() >= count_before + 3)
    assert logged(caplog) == [("failed to expire group members", ODD)]


async def test_offsets_expire_although_those_of_another_group_cannot(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await add_expired_offsets(one)
    plant(monkeypatch, GroupCoordinator, "_expire", is_odd_entry)
    await one.groups.expire_now()
    assert [*one.groups.partitions.for_index(0).groups] == [ODD]
    assert logged(caplog) == [("failed to remove offsets", ODD)]


async def test_offsets_expire_although_the_tombstones_of_another_group_are_rejected(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await add_expired_offsets(one)
    too_large = ApiError(ErrorCode.INVALID_COMMIT_OFFSET_SIZE, "planted")
    plant(monkeypatch, GroupCoordinator, "_expire", is_odd_entry, too_large)
    await one.groups.expire_now()
    assert [*one.groups.partitions.for_index(0).groups] == [ODD]
    assert "failed to remove offsets" in caplog.messages
    assert not logged(caplog)


@pytest.mark.parametrize(
    ("function", "before", "after", "event"),
    [
        (
            "is_timed_out",
            TransactionStatus.ONGOING,
            TransactionStatus.COMPLETE_ABORT,
            "abort a timed-out transaction",
        ),
        (
            "fence_producer",
            TransactionStatus.ONGOING,
            TransactionStatus.COMPLETE_ABORT,
            "abort a timed-out transaction",
        ),
        ("is_expired", TransactionStatus.EMPTY, None, "expire a transactional id"),
    ],
)
async def test_transactions_expire_although_one_cannot(
    one: OneBroker,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    function: str,
    before: TransactionStatus,
    after: TransactionStatus | None,
    event: str,
) -> None:
    add_old_transactions(one, before)
    count_before = count_coordinator_errors()
    plant(monkeypatch, state, function, is_odd_transaction)
    for _ in range(2):
        await one.transactions.coordinator.expire_now()
    assert (status_of(one, ODD), status_of(one, "other")) == (before, after)
    assert logged(caplog) == [(f"failed to {event}", ODD)]
    assert count_coordinator_errors() == count_before + 2


async def test_loaded_transactions_are_completed_although_one_fails_for_a_while(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(transaction_partition, "WRITE_RETRY_S", 0.001)
    add_old_transactions(one, TransactionStatus.PREPARE_COMMIT)
    with monkeypatch.context() as while_broken:
        plant(while_broken, state, "complete_transaction", is_odd_transaction)
        await steps.next_coordinator(one)
        await wait_until(lambda: status_of(one, "other") is TransactionStatus.COMPLETE_COMMIT)
        assert status_of(one, ODD) is TransactionStatus.PREPARE_COMMIT
    await wait_until(lambda: status_of(one, ODD) is TransactionStatus.COMPLETE_COMMIT)
    assert logged(caplog) == [("failed to complete a transaction", ODD)]


async def error_of_next_load(one: OneBroker) -> BaseException | None:
    one.groups.partitions.close()
    one.groups.partitions.on_metadata_change(one.replicas.image)
    (partition,) = one.groups.partitions
    await asyncio.wait([partition.load_task])
    return partition.load_task.exception()


@pytest.mark.parametrize("error", [AssertionError(), MemoryError()])
async def test_failed_assertions_and_a_lack_of_memory_are_not_isolated(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    await add_odd_member(one)
    plant(monkeypatch, ClassicGroup, "resume", is_odd_group, error)
    assert await error_of_next_load(one) is error


async def test_an_error_in_replaying_the_log_is_not_isolated(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add_odd_member(one)
    plant(monkeypatch, ClassicGroup, "replay", is_odd_group)
    assert isinstance(await error_of_next_load(one), RuntimeError)


async def test_an_error_in_replaying_what_was_just_written_is_not_isolated(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log has the record, but the state in memory does not."""
    await add_odd_member(one)
    plant(monkeypatch, ClassicGroup, "replay", is_odd_group)
    monkeypatch.setattr(one.clock, "monotonic_ms", lambda: 2**60)  # The session has expired.
    with pytest.raises(RuntimeError, match="planted"):
        await one.groups.partitions.for_index(0).on_clock_advanced()
