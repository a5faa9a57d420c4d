"""What is said about the data of a failed test, and what is not certain enough to be said."""

from base64 import b64encode

import pytest

from klamm.common.ids import Epoch, Offset, TopicPartition
from klamm.faults.recorded import AffectedPartition, ReadStart
from klamm.storage.record_batch import build_batch, read_header, read_records
from klamm.storage.records import ControlType, NewRecord, control_key
from klamm_tools.sweep.verdict import LINES_MAX, Batch, Evidence, FactKind, facts

ORDERS = TopicPartition("orders", 0)
OFFSETS = TopicPartition("__consumer_offsets", 0)
STATE = TopicPartition("__transaction_state", 0)


def verdict(evidence: Evidence) -> list[str]:
    return [fact.text for fact in facts(evidence)]


def stored(
    offset: int,
    *values: str,
    at_ms: int = 5,
    epoch: int = 1,
    producer_id: int = -1,
    in_transaction: bool = False,
    ends: ControlType | None = None,
) -> Batch:
    """A batch with records of these values, or the end of a transaction."""
    records = [NewRecord(value.encode()) for value in values]
    data = build_batch(
        records if ends is None else [NewRecord(b"", control_key(ends))],
        base_offset=Offset(offset),
        leader_epoch=Epoch(epoch),
        timestamp_ms=at_ms,
        producer_id=producer_id,
        control=ends is not None,
        transactional=in_transaction or ends is not None,
    )
    header = read_header(data)
    assert header is not None
    return Batch(header, read_records(data))


def produced(then: str, *values: str, end: int = 0, at_ms: int = 5) -> AffectedPartition:
    """A request with records of these values, when the log ended at `end`."""
    data = build_batch(
        [NewRecord(value.encode()) for value in values],
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=at_ms,
    )
    return AffectedPartition(
        then=then,
        client_id="shop",
        topic="orders",
        partition=0,
        offset=end,
        batch=b64encode(data).decode(),
    )


def said(affected: AffectedPartition | None, *batches: Batch) -> list[str]:
    return verdict(
        Evidence(logs={ORDERS: batches}, access_log=() if affected is None else (affected,))
    )


LOST = produced("response lost", "a")


def test_a_client_has_sent_records_again() -> None:
    (line,) = said(LOST, stored(0, "a"), stored(1, "b", "a"))
    assert line == (
        'orders-0 has duplicate records, "a" at offsets 0 and 2: the response to the first Produce '
        "was lost, and the client sent it again."
    )


def test_an_application_has_sent_a_record_again() -> None:
    again = Evidence(logs={ORDERS: [stored(0, "a"), stored(1, "a", at_ms=25)]}, access_log=(LOST,))
    assert [fact.kind for fact in facts(again)] == [FactKind.RESENT]
    (line,) = said(LOST, stored(0, "a"), stored(1, "a", at_ms=25))
    assert line == (
        'orders-0 has "a" at offset 0, and an identical record is at offset 1, created 20 ms '
        "later: the response to the first Produce was lost."
    )


@pytest.mark.parametrize(
    ("affected", "batches"),
    [
        (None, [stored(0, "a"), stored(1, "a")]),
        (None, [stored(0, "a"), stored(1, "a", at_ms=9, epoch=2)]),
        (None, [stored(0, "a", producer_id=7), stored(1, "a", epoch=2, producer_id=7)]),
        (LOST, [stored(0, "a")]),
        (LOST, [stored(0, "a"), stored(1, "a", at_ms=25), stored(2, "a", at_ms=45)]),
        (LOST, [stored(0, "a", producer_id=7), stored(1, "a", at_ms=25, producer_id=7)]),
        (produced("response late", "a"), [stored(0, "a"), stored(1, "a", at_ms=25)]),
        (produced("response lost", "a", "a"), [stored(0, "a", "a")]),
        (produced("response lost", "a", end=1), [stored(0, "a"), stored(1, "a")]),
    ],
    ids=[
        "no fault",
        "new records after a new leader",
        "an idempotent producer",
        "once",
        "again and again",
        "the client has repeated it, without effect",
        "there was no error",
        "two in a batch",
        "one was there before",
    ],
)
def test_equal_records_can_be_in_order(
    affected: AffectedPartition | None, batches: list[Batch]
) -> None:
    assert said(affected, *batches) == []


def test_a_record_is_stored_by_the_old_and_the_new_leader() -> None:
    assert said(None, stored(0, "a"), stored(1, "a", epoch=2)) == [
        'orders-0 has "a" twice, at offsets 0 and 1: the leader changed between them.'
    ]


def test_a_refused_record_is_missing() -> None:
    denied = produced("TOPIC_AUTHORIZATION_FAILED", "a", "b", "c", "d", "e")
    assert said(denied, stored(0, "b")) == [
        'orders is missing "a", "c", "d" and 1 more: the Produce got TOPIC_AUTHORIZATION_FAILED.'
    ]
    assert said(produced("request lost", "a"), stored(0, "a", at_ms=50)) == []
    aborted = [
        stored(0, "a", producer_id=7, in_transaction=True),
        stored(1, producer_id=7, ends=ControlType.ABORT),
    ]
    assert said(produced("request lost", "a"), *aborted) == [
        'orders is missing "a": the Produce was lost.'
    ]


def test_later_records_have_passed_one() -> None:
    moved = produced("NOT_LEADER_OR_FOLLOWER", "a", end=1)
    (line,) = said(moved, stored(0, "z"), stored(1, "b"), stored(2, "a"))
    assert line == (
        'orders-0 has "a" at offset 2, after later records, "b": its first Produce got '
        "NOT_LEADER_OR_FOLLOWER."
    )
    assert said(moved, stored(0, "z"), stored(1, "a")) == []


def transaction(offset: int, status: int) -> Batch:
    """A record of the transactional id `bills`, without the fields that do not matter."""
    value = b"\0\1" + (7).to_bytes(8) + b"\0\0" + bytes(4) + bytes([status])
    data = build_batch(
        [NewRecord(value, b"\0\0\0\5bills")],
        base_offset=Offset(offset),
        leader_epoch=Epoch(0),
        timestamp_ms=1_000,
    )
    header = read_header(data)
    assert header is not None
    return Batch(header, read_records(data))


@pytest.mark.parametrize("status", [1, 2])
def test_a_transaction_was_left_open(status: int) -> None:
    logs = {
        ORDERS: [stored(0, "a"), stored(1, "b", producer_id=7, in_transaction=True)],
        STATE: [transaction(0, 0), transaction(1, 1), transaction(2, status)],
    }
    open_ = (
        "The transaction of bills (producer 7) has been open for 2.5 s. Consumers with "
        "read_committed receive nothing from offset 1 of orders-0 onward."
    )
    assert verdict(Evidence(logs=logs, now_ms=3_500)) == ([open_] if status == 1 else [])


def refused_commit(then: str) -> AffectedPartition:
    """The group `bills` was to commit offset 2."""
    return AffectedPartition(
        then=then, client_id="shop", topic="orders", partition=0, offset=2, group="bills"
    )


def test_a_group_reads_again_what_it_could_not_commit() -> None:
    again = ReadStart("shop", "orders", 0, 0)
    other = ReadStart("audit", "orders", 0, 0)
    refused = refused_commit("REBALANCE_IN_PROGRESS")
    logs = {ORDERS: [stored(0, "a", "b")]}
    assert verdict(Evidence(logs=logs, access_log=[again, refused, other])) == []
    assert verdict(Evidence(logs=logs, access_log=[refused_commit("response lost"), again])) == []
    (line,) = verdict(Evidence(logs=logs, access_log=[refused, again]))
    assert line == (
        "Group bills could not commit offset 2 of orders-0, because the request got "
        "REBALANCE_IN_PROGRESS. Its client shop then read again from offset 0."
    )


def committed(*offsets: int | None) -> Batch:
    """What the group `bills` has committed for orders-0, one after the other; None deletes it."""
    key = b"\0\1" + b"\0\5bills" + b"\0\6orders" + bytes(4)
    data = build_batch(
        [
            NewRecord(None if offset is None else b"\0\3" + offset.to_bytes(8) + bytes(14), key)
            for offset in offsets
        ],
        base_offset=Offset(0),
        leader_epoch=Epoch(0),
        timestamp_ms=1_000,
    )
    header = read_header(data)
    assert header is not None
    return Batch(header, read_records(data))


@pytest.mark.parametrize(
    ("offsets", "start", "knows_reads", "unread"),
    [
        ([1, 2], 2, True, "offsets 0 to 1"),
        ([1], 1, True, "offset 0"),
        ([2], 0, True, ""),
        ([2], 2, False, ""),
        ([2, None], 2, True, ""),
    ],
    ids=["two", "one", "all read", "reads are unknown", "deleted"],
)
def test_nobody_has_read_what_a_group_has_committed(
    offsets: list[int | None], start: int, knows_reads: bool, unread: str
) -> None:
    lines = verdict(
        Evidence(
            logs={ORDERS: [stored(0, "a", "b", "c")], OFFSETS: [committed(*offsets)]},
            access_log=[ReadStart("shop", "orders", 0, start)],
            has_all_reads=knows_reads,
        )
    )
    end = f"of orders-0, but group bills committed offset {offsets[-1]}."
    assert lines == ([f"No consumer read {unread} {end}"] if unread else [])


def test_there_is_a_limit() -> None:
    lost = [produced("request lost", str(number)) for number in range(LINES_MAX + 5)]
    lines = verdict(Evidence(logs={ORDERS: []}, access_log=lost))
    assert len(lines) == LINES_MAX + 1
    assert lines[-1] == "… and 5 more"


@pytest.mark.slow
def test_it_is_not_certain_that_a_record_is_missing_if_others_are() -> None:
    lost = [produced("request lost", "a")]
    assert verdict(Evidence(logs={ORDERS: [stored(1, "b")]}, access_log=lost)) == []
    unread = {TopicPartition("orders", number): "there was no time" for number in (1, 2)}
    assert verdict(Evidence(logs={ORDERS: []}, access_log=lost, unread=unread)) == [
        "Not checked: orders-1 and orders-2, because there was no time."
    ]
