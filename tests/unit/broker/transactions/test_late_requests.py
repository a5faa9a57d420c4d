"""Requests that arrive late, or wait at the broker, act only on what they were meant for."""

from typing import Any

import pytest

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.replica.producer_state import EPOCH_MAX, ProducerEpoch
from klamm.common.errors import ErrorCode
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from tests.unit.broker.api.asking import ask
from tests.unit.broker.api.one_broker import OneBroker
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
        for sequence in (1, 0, 1)
    ]
    assert codes == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ALL, ALL]
