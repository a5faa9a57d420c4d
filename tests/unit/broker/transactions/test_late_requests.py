"""Requests that arrive late, or wait at the broker, act only on what they were meant for."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.replica.producer_state import EPOCH_MAX, ProducerEpoch
from klamm.common.errors import ErrorCode
from klamm.metadata.records import RemoveTopicRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.leave_group import LeaveGroupRequest
from klamm.protocol.messages.sync_group import SyncGroupRequest
from klamm.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from tests.unit.broker.api.asking import ask
from tests.unit.broker.api.one_broker import OneBroker, write_topic
from tests.unit.broker.groups import coordinator as group
from tests.unit.broker.transactions.steps import (
    ADDS_VERSION,
    ALL,
    add,
    begin,
    commit,
    committed,
    committed_as,
    end,
    fetched,
    in_epoch,
    in_state,
    latest,
    read_up_to,
    send,
)

RECORDS = "t", 0
OFFSETS = OFFSETS_TOPIC, partition_of("g", 3)


async def write_marker(
    one: OneBroker,
    producer: ProducerEpoch,
    place: tuple[str, int],
    *,
    is_commit: bool,
    version: int = 2,
) -> ErrorCode:
    """Send a marker of transaction version 2, in this version of the request."""
    marker = WritableTxnMarker(
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        transaction_result=is_commit,
        topics=[WritableTxnMarkerTopic(name=place[0], partition_indexes=[place[1]])],
        transaction_version=2,
    )
    request = WriteTxnMarkersRequest(markers=[marker])
    response = await ask(one, ApiKey.WRITE_TXN_MARKERS, request, version)
    return ErrorCode(response.markers[0].topics[0].partitions[0].error_code)


async def complete(one: OneBroker, producer: ProducerEpoch, *, is_commit: bool) -> ProducerEpoch:
    """End a transaction of version 2, and wait for its markers. Returns the next epoch."""
    response = await end(one, producer, is_commit, version=5)
    await in_state(one, "CompleteCommit" if is_commit else "CompleteAbort")
    return ProducerEpoch(response.producer_id, response.producer_epoch)


@pytest.mark.parametrize(
    ("is_commit", "expected"), [(False, [b"second-a", b"second-b"]), (True, [b"first"])]
)
async def test_a_late_marker_does_not_end_the_next_transaction(
    one: OneBroker, is_commit: bool, expected: list[bytes]
) -> None:
    first = await begin(one)
    assert await send(one, first, b"first", version=ADDS_VERSION) is ALL
    second = await complete(one, first, is_commit=is_commit)
    assert await send(one, second, b"second-a", version=ADDS_VERSION) is ALL
    code = await write_marker(one, second, RECORDS, is_commit=is_commit)
    assert code is ErrorCode.INVALID_PRODUCER_EPOCH
    assert await send(one, second, b"second-b", sequence=1, version=ADDS_VERSION) is ALL
    await complete(one, second, is_commit=not is_commit)
    assert (await fetched(one))[0] == expected


async def test_a_late_marker_does_not_commit_the_next_offsets(one: OneBroker) -> None:
    first = await begin(one)
    assert await commit(one, first, 5, version=5) is ALL
    second = await complete(one, first, is_commit=True)
    assert await commit(one, second, 9, version=5) is ALL
    code = await write_marker(one, second, OFFSETS, is_commit=True)
    assert code is ErrorCode.INVALID_PRODUCER_EPOCH
    assert await committed(one) == 5
    await complete(one, second, is_commit=False)
    await committed_as(one, 5)


async def test_a_repeated_marker_succeeds_and_is_not_appended(one: OneBroker) -> None:
    """Otherwise it would make the partition refuse a batch that has just been verified."""
    first = await begin(one)
    assert await send(one, first, b"a", version=ADDS_VERSION) is ALL
    second = await complete(one, first, is_commit=True)
    assert await write_marker(one, second, RECORDS, is_commit=True) is ALL
    assert await latest(one, 0) == 2


async def test_an_older_coordinator_ends_a_transaction_in_its_own_epoch(one: OneBroker) -> None:
    """Its request cannot say whether the epoch was raised."""
    producer = await begin(one)
    assert await add(one, producer, 0) is ALL
    assert await send(one, producer, b"a") is ALL
    assert await write_marker(one, producer, RECORDS, is_commit=True, version=1) is ALL
    assert (await fetched(one))[0] == [b"a"]


async def test_a_transaction_in_the_last_epoch_ends(one: OneBroker) -> None:
    last = await in_epoch(one, EPOCH_MAX - 1, timeout_ms=60_000)
    assert await send(one, last, b"a", version=ADDS_VERSION) is ALL
    await complete(one, last, is_commit=True)
    assert await read_up_to(one, 1) == [b"a"]
    repeated = ProducerEpoch(last.producer_id, EPOCH_MAX)
    assert await write_marker(one, repeated, RECORDS, is_commit=True) is ALL


async def test_a_late_marker_of_a_fence_does_not_end_the_next_transaction(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The coordinator has raised the epoch for it, also with transaction version 1."""
    sent: list[Any] = []
    append = one.transactions.markers.append

    async def append_and_keep(*arguments: Any) -> Any:
        sent.append(arguments)
        return await append(*arguments)

    monkeypatch.setattr(one.transactions.markers, "append", append_and_keep)
    old = await begin(one)
    assert await add(one, old, 0) is ALL
    assert await send(one, old, b"aborted") is ALL
    new = await begin(one, producer_id=old.producer_id, producer_epoch=old.epoch)
    assert await add(one, new, 0) is ALL
    assert await send(one, new, b"committed") is ALL
    await append(*sent[0])
    assert (await end(one, new)).error_code == 0
    await in_state(one, "CompleteCommit")
    assert (await fetched(one))[0] == [b"committed"]


async def test_in_version_2_a_second_batch_does_not_overtake_the_first(one: OneBroker) -> None:
    other = ProducerEpoch(5, 0)
    assert await send(one, other, b"other", transactional=False, transactional_id=None) is ALL
    producer = await begin(one)
    codes = [
        await send(one, producer, b"x", sequence=sequence, version=ADDS_VERSION)
        for sequence in (1, 1, 0, 1)
    ]
    assert codes == [
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ALL,
        ALL,
    ]


def while_verifying(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, event: Callable[[], Awaitable[None]]
) -> None:
    """Let something happen after the transaction coordinator has answered the next request of a
    leader, and before the leader gets that response."""
    verification = one.transactions.verification
    verify = verification.verify

    async def verify_slowly(*arguments: Any, **more: Any) -> Any:
        monkeypatch.setattr(verification, "verify", verify)
        verified = await verify(*arguments, **more)
        await event()
        return verified

    monkeypatch.setattr(verification, "verify", verify_slowly)


def create_again(one: OneBroker) -> None:
    one.metadata.write(RemoveTopicRecord(topic_id=one.replicas.image.topics.by_name["t"]))
    write_topic(one, "t")


async def test_a_member_that_is_replaced_while_it_waits_commits_nothing(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its successor has fetched the offset by then, and would process the same records."""
    member = await group.join(one)
    sync = SyncGroupRequest(group_id="g", generation_id=1, member_id=member.member_id)
    assert (await ask(one, ApiKey.SYNC_GROUP, sync, 3)).error_code == 0

    async def take_over() -> None:
        leave = LeaveGroupRequest(group_id="g", member_id=member.member_id)
        assert (await ask(one, ApiKey.LEAVE_GROUP, leave, 2)).error_code == 0
        assert (await group.join(one)).error_code == 0
        assert await committed(one, require_stable=True) == -1

    while_verifying(one, monkeypatch, take_over)
    code = await commit(one, await begin(one), 5, 5, generation_id=1, member_id=member.member_id)
    assert code is ErrorCode.UNKNOWN_MEMBER_ID
    assert await committed(one, require_stable=True) == -1


async def test_an_offset_that_waits_does_not_replace_that_of_a_later_topic(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def use_a_new_topic() -> None:
        create_again(one)
        assert await group.commit(one, partition_index=0, committed_offset=1) is ALL

    while_verifying(one, monkeypatch, use_a_new_topic)
    producer = await begin(one)
    assert await commit(one, producer, 500, version=5) is ALL
    await complete(one, producer, is_commit=True)
    assert await committed(one, require_stable=True) == 1


async def test_a_batch_that_waits_is_not_appended_to_a_later_topic(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its marker went to the former topic, so nobody would end its transaction."""
    producer = await begin(one)

    async def abort_and_create_again() -> None:
        await complete(one, producer, is_commit=False)
        create_again(one)

    while_verifying(one, monkeypatch, abort_and_create_again)
    code = await send(one, producer, b"late", version=ADDS_VERSION)
    assert (code, await latest(one, 0)) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 0)
