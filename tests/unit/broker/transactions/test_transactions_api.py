"""The APIs for transactions at one broker, with the error codes of Apache Kafka 4.4."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from broker.coordination.coordinated_partition import Entry
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.replica.partition import Partition
from broker.replica.producer_state import EPOCH_MAX, ProducerEpoch
from broker.transactions import transaction_partition
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from broker.transactions.state import Transaction
from klamm.common import time_slices
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_NODE, TopicPartition
from klamm.metadata.records import (
    ConfigRecord,
    PartitionChange,
    PartitionChangeRecord,
    RemoveTopicRecord,
    ResourceType,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest
from klamm.protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.protocol.messages.list_transactions import ListTransactionsRequest
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.transactions.steps import (
    ADDS_VERSION,
    ALL,
    ID,
    MONTH_MS,
    PRODUCE_VERSION,
    add,
    add_offsets,
    begin,
    commit,
    committed,
    committed_as,
    described,
    end,
    ended,
    fetched,
    in_epoch,
    in_state,
    latest,
    loaded,
    next_coordinator,
    read_up_to,
    reload_groups,
    send,
)


async def test_committed_records_are_read_and_aborted_ones_are_not(one: OneBroker) -> None:
    mine = await begin(one)
    assert await add(one, mine, 0) is ALL
    assert await send(one, mine, b"a", b"b") is ALL
    assert (await fetched(one))[0] == []
    assert (await latest(one, 1), await latest(one, 0)) == (0, 2)
    assert await ended(one, mine) is ALL
    assert await read_up_to(one, 2) == [b"a", b"b"]
    assert await add(one, mine, 0) is ALL
    assert await send(one, mine, b"c", sequence=2) is ALL
    assert await ended(one, mine, is_commit=False) is ALL
    assert await add(one, mine, 0) is ALL
    assert await send(one, mine, b"d", sequence=3) is ALL
    assert await ended(one, mine) is ALL
    assert await read_up_to(one, 3) == [b"a", b"b", b"d"]
    assert await latest(one, 1) == await latest(one, 0) == 7
    values, data = await fetched(one, offset=3)
    assert values == [b"d"]
    assert [
        aborted_transaction.first_offset for aborted_transaction in data.aborted_transactions
    ] == [3]
    assert (await fetched(one, offset=5))[1].aborted_transactions == []


async def test_a_new_producer_fences_the_old_one_and_aborts_its_transaction(one: OneBroker) -> None:
    old = await begin(one)
    assert await add(one, old, 0) is ALL
    assert await send(one, old, b"lost") is ALL
    new = await begin(one)
    assert new == (old.producer_id, old.epoch + 2), (
        "one of the two epochs was used to fence the producer"
    )
    assert await send(one, old, b"late", sequence=1) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert await add(one, old, 0) is ErrorCode.PRODUCER_FENCED
    assert await add(one, old, 0, version=1) is ErrorCode.INVALID_PRODUCER_EPOCH
    assert await ended(one, old) is ErrorCode.PRODUCER_FENCED
    assert (await end(one, old, version=1)).error_code == ErrorCode.INVALID_PRODUCER_EPOCH
    assert await add(one, new, 0) is ALL
    assert await send(one, new, b"new") is ALL
    assert await ended(one, new) is ALL
    assert await read_up_to(one, 1) == [b"new"]


async def test_concurrently_added_partitions_are_all_added(one: OneBroker) -> None:
    """Also while the last transaction is still being completed."""
    mine = await begin(one)
    coordinator = one.transactions.coordinator
    for steps in range(60):
        assert await add(one, mine, 0) is ALL
        assert await ended(one, mine) is ALL
        for _ in range(steps):
            await asyncio.sleep(0)
        first = asyncio.create_task(add(one, mine, 0))
        await asyncio.sleep(0)
        assert await add(one, mine, 1) is ALL
        assert await first is ALL
        both = [TopicPartition("t", 0), TopicPartition("t", 1)]
        verified = await coordinator.verify_partitions(ID, mine, both)
        assert set(verified.values()) == {ErrorCode.NONE}, steps


async def test_records_outside_of_the_transaction_are_refused(one: OneBroker) -> None:
    wrong = ErrorCode.INVALID_TXN_STATE
    mine = await begin(one)
    assert await send(one, mine, b"x", version=10) is wrong
    assert await send(one, mine, b"x") is ErrorCode.TRANSACTION_ABORTABLE
    assert await add(one, mine, 0) is ALL
    assert await send(one, mine, b"x", partition=1, version=10) is wrong
    assert await send(one, mine, b"a") is ALL
    assert await send(one, mine, b"x", sequence=1, transactional=False) is wrong
    no_id = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    assert await send(one, mine, b"x", sequence=1, transactional_id=None) is no_id
    assert await ended(one, mine) is ALL
    await in_state(one, "CompleteCommit")
    assert await send(one, mine, b"late", sequence=1, version=10) is wrong
    assert await latest(one, 0) == 2


async def test_brokers_can_stop_to_verify_transactions_while_they_run(one: OneBroker) -> None:
    mine = await begin(one)
    assert await send(one, mine, b"x", version=10) is ErrorCode.INVALID_TXN_STATE
    key = "transaction.partition.verification.enable"
    one.metadata.write(ConfigRecord(ResourceType.BROKER, "", key, "false"))
    assert await send(one, mine, b"x", version=10) is ALL


async def test_a_coordinator_that_may_be_replaced_refuses_nothing_for_good(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next one may know of partitions that were added since."""
    mine = await begin(one)
    assert await send(one, mine, b"x") is ErrorCode.TRANSACTION_ABORTABLE

    def may_be_replaced(partition: Partition, _: object) -> bool:
        return partition.name.topic == TRANSACTIONS_TOPIC

    monkeypatch.setattr(Partition, "_may_be_replaced", may_be_replaced)
    assert await send(one, mine, b"x") is ErrorCode.NOT_ENOUGH_REPLICAS, "it must try again"


async def test_a_verified_batch_is_refused_after_the_end_of_its_transaction(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, it would begin a transaction that never ends."""
    mine = await begin(one)
    assert await add(one, mine, 0) is ALL
    verify = one.transactions.verification.verify
    partition = one.replicas.partition("t", 0)
    assert partition is not None
    verified = await verify(ID, mine, [partition.name], adds_partitions=False)
    assert await ended(one, mine, is_commit=False) is ALL
    await wait_until(lambda: partition.log.end_offset)
    monkeypatch.setattr(one.transactions.verification, "verify", lambda *_, **__: _given(verified))
    assert await send(one, mine, b"late") is ErrorCode.INVALID_TXN_STATE


async def _given(value: Any) -> Any:
    return value


async def test_the_error_codes_of_end_txn(one: OneBroker) -> None:
    mine = await begin(one)
    assert await ended(one, mine) is ErrorCode.INVALID_TXN_STATE
    assert await add(one, mine, 0, topic="nowhere") is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert await ended(one, mine, is_commit=False) is ErrorCode.INVALID_TXN_STATE
    assert await add(one, mine, 0) is ALL
    assert await ended(one, mine) is ALL
    assert await ended(one, mine) is ALL, "a retry must succeed"
    assert await ended(one, mine, is_commit=False) is ErrorCode.INVALID_TXN_STATE
    stranger = ProducerEpoch(999, 0)
    assert await ended(one, stranger) is ErrorCode.INVALID_PRODUCER_ID_MAPPING


@pytest.mark.parametrize("version", versions(ApiKey.INIT_PRODUCER_ID))
async def test_the_error_codes_of_init_producer_id(one: OneBroker, version: int) -> None:
    for timeout_ms in (0, -1, 900_001):
        request = InitProducerIdRequest(transactional_id=ID, transaction_timeout_ms=timeout_ms)
        answer = await ask(one, ApiKey.INIT_PRODUCER_ID, request, version)
        assert answer.error_code == ErrorCode.INVALID_TRANSACTION_TIMEOUT
    first = await begin(one, version)
    assert first.epoch == 0
    assert await begin(one, version) == (first.producer_id, 1)
    answer = await ask(one, ApiKey.INIT_PRODUCER_ID, InitProducerIdRequest(transactional_id=""))
    assert answer.error_code == ErrorCode.INVALID_REQUEST
    if version >= 3:
        fields = {"producer_id": first.producer_id, "producer_epoch": 0}
        request = InitProducerIdRequest(transactional_id=ID, transaction_timeout_ms=1, **fields)
        answer = await ask(one, ApiKey.INIT_PRODUCER_ID, request, version)
        # Epoch 1 has replaced epoch 0, as if the response to that had been lost.
        fenced = ErrorCode.PRODUCER_FENCED if version >= 4 else ErrorCode.INVALID_PRODUCER_EPOCH
        assert answer.error_code == fenced


async def test_in_version_2_the_epoch_increases_with_each_transaction(one: OneBroker) -> None:
    """Records add their partitions, and late ones cannot get into the next transaction
    (KIP-890)."""
    mine = await begin(one)
    assert await send(one, mine, b"a", version=ADDS_VERSION) is ALL
    answer = await end(one, mine, version=5)
    assert (answer.error_code, answer.producer_epoch) == (0, mine.epoch + 1)
    assert (await end(one, mine, version=5)).producer_epoch == mine.epoch + 1, (
        "a retry must succeed"
    )
    new = ProducerEpoch(answer.producer_id, answer.producer_epoch)
    assert await read_up_to(one, 1) == [b"a"]
    late = await send(one, mine, b"late", sequence=1, version=ADDS_VERSION)
    assert late is ErrorCode.INVALID_PRODUCER_EPOCH
    assert await send(one, new, b"b", version=ADDS_VERSION) is ALL
    assert (await end(one, new, version=5)).error_code == 0
    assert await read_up_to(one, 2) == [b"a", b"b"]


@pytest.mark.parametrize("again", [False, True])
async def test_offsets_are_committed_with_their_transaction(one: OneBroker, again: bool) -> None:
    mine = await begin(one)
    assert await commit(one, mine, 5) is ErrorCode.INVALID_TXN_STATE
    assert await commit(one, mine, 5, version=4) is ErrorCode.TRANSACTION_ABORTABLE
    await add_offsets(one, mine)
    assert await commit(one, mine, 5) is ALL
    assert (await committed(one), await committed(one, require_stable=True)) == (
        -1,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
    )
    if again:
        await reload_groups(one)
        assert await committed(one, require_stable=True) is ErrorCode.UNSTABLE_OFFSET_COMMIT
    assert await ended(one, mine) is ALL
    await committed_as(one, 5)
    await add_offsets(one, mine)
    assert await commit(one, mine, 9) is ALL
    assert await ended(one, mine, is_commit=False) is ALL
    await committed_as(one, 5)
    if again:
        await reload_groups(one)
        assert await committed(one, require_stable=True) == 5
    assert await commit(one, mine, 9, generation_id=3, member_id="m") is ErrorCode.UNKNOWN_MEMBER_ID


async def with_pending_offset(one: OneBroker) -> ProducerEpoch:
    """The group has committed 5, and has 9 in the open transaction of the returned producer."""
    mine = await begin(one)
    await add_offsets(one, mine)
    assert await commit(one, mine, 5) is ALL
    assert await ended(one, mine) is ALL
    await committed_as(one, 5)
    await add_offsets(one, mine)
    assert await commit(one, mine, 9) is ALL
    return mine


async def test_an_offset_does_not_expire_while_a_transaction_has_a_later_one(
    one: OneBroker,
) -> None:
    """Compaction would keep only the tombstone."""
    mine = await with_pending_offset(one)
    one.clock.added_to_data = one.clock.added_to_data.plus(one.clock.wall_ms(), MONTH_MS)
    await one.groups.expire_now()
    assert await committed(one) == 5
    assert await ended(one, mine) is ALL
    await committed_as(one, 9)
    await one.groups.expire_now()
    assert await committed(one) == -1


@pytest.mark.parametrize("reloads", [False, True])
@pytest.mark.parametrize("deleted", ["topic", "group"])
async def test_a_pending_offset_is_deleted_with_its_topic_or_group(
    one: OneBroker, deleted: str, reloads: bool
) -> None:
    mine = await with_pending_offset(one)
    if deleted == "topic":
        topic_id = one.replicas.image.topics.by_name["t"]
        one.metadata.write(RemoveTopicRecord(topic_id=topic_id))
    else:
        response = await ask(one, ApiKey.DELETE_GROUPS, DeleteGroupsRequest(groups_names=["g"]))
        assert response.results[0].error_code == 0
    await committed_as(one, -1)
    if reloads:
        await reload_groups(one)
    assert await ended(one, mine) is ALL
    await begin(one)  # Waits for the markers.
    assert await committed(one, require_stable=True) == -1
    await reload_groups(one)
    assert await committed(one, require_stable=True) == -1


async def test_many_ids_expire_in_portions(one: OneBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_slices, "TIME_SLICE_MS", 0)
    coordinator = one.transactions.coordinator
    partition = coordinator.partitions.for_index(0)
    unused = Transaction(producer_id=1, epoch=0, timeout_ms=1, last_update_ms=0)
    partition.write(Entry(), [(f"job-{number}", unused) for number in range(2_000)])
    expiring = asyncio.create_task(coordinator.expire_now())
    counts = set()
    while not expiring.done():
        counts.add(len(partition.transactions))
        await asyncio.sleep(0)
    assert not partition.transactions
    assert 3 < len(counts) < 10, "others must run between portions of some hundred"


async def test_offsets_can_be_committed_by_topic_id(one: OneBroker) -> None:
    """See KIP-1319."""
    mine = await begin(one)
    assert await commit(one, mine, 5, version=6) is ALL
    assert await commit(one, mine, 6, version=6, topic_id=uuid4()) is ErrorCode.UNKNOWN_TOPIC_ID
    assert await ended(one, mine) is ALL
    await committed_as(one, 5)


@pytest.mark.parametrize(
    ("version", "code"), [(5, ErrorCode.ILLEGAL_GENERATION), (6, ErrorCode.GROUP_ID_NOT_FOUND)]
)
async def test_offsets_of_an_unknown_member_are_refused(
    one: OneBroker, version: int, code: ErrorCode
) -> None:
    mine = await begin(one)
    assert await commit(one, mine, 5, version, generation_id=3, member_id="m") is code


@pytest.mark.parametrize(
    "code",
    [
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
    ],
)
async def test_clients_try_again_while_the_transaction_coordinator_is_away(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch, code: ErrorCode
) -> None:
    """They do so after other errors of TxnOffsetCommit than of Produce."""

    def refuse(*_: object) -> None:
        raise ApiError(code, "away")

    mine = await begin(one)
    monkeypatch.setattr(one.transactions.coordinator, "add_partitions", refuse)
    monkeypatch.setattr(one.transactions.coordinator, "verify_partitions", refuse)
    for version in (3, 5):
        assert await commit(one, mine, 5, version) is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    for version in (PRODUCE_VERSION, ADDS_VERSION):
        assert await send(one, mine, b"a", version=version) is ErrorCode.NOT_ENOUGH_REPLICAS


async def test_the_next_coordinator_completes_a_prepared_transaction(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    mine = await begin(one)
    assert await add(one, mine, 0) is ALL
    assert await send(one, mine, b"a") is ALL
    await next_coordinator(one)
    assert await send(one, mine, b"b", sequence=1) is ALL
    lost = asyncio.Event()
    monkeypatch.setattr(one.transactions.markers, "append", lambda *_: lost.wait())
    assert await ended(one, mine) is ALL
    assert (await fetched(one))[0] == []
    await next_coordinator(one)
    assert await read_up_to(one, 2) == [b"a", b"b"]
    assert await begin(one) == (mine.producer_id, mine.epoch + 1)


async def test_a_transaction_that_takes_too_long_is_aborted(one: OneBroker) -> None:
    mine = await begin(one, transaction_timeout_ms=5)
    assert await add(one, mine, 0) is ALL
    await send(one, mine, b"a")
    running = asyncio.create_task(one.transactions.coordinator.run())
    await in_state(one, "CompleteAbort")
    running.cancel()
    assert await ended(one, mine) is ErrorCode.PRODUCER_FENCED
    assert (await fetched(one))[0] == []
    assert await latest(one, 1) == await latest(one, 0)


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("epoch", [0, EPOCH_MAX - 1])
async def test_a_producer_goes_on_after_its_transaction_was_aborted(
    one: OneBroker, is_late: bool, epoch: int
) -> None:
    """Because it took too long, or because the producer begins anew."""
    mine = await in_epoch(one, epoch, timeout_ms=1 if is_late else 60_000)
    assert await add(one, mine, 0) is ALL
    if is_late:
        running = asyncio.create_task(one.transactions.coordinator.run())
        await in_state(one, "CompleteAbort")
        running.cancel()
    had = {"producer_id": mine.producer_id, "producer_epoch": mine.epoch}
    new = await begin(one, **had)
    assert new.epoch == (1 if epoch == 0 else 0)
    assert (new.producer_id == mine.producer_id) == (epoch == 0)
    assert await begin(one, **had) == new, "a retry must succeed"
    await next_coordinator(one)
    assert await begin(one, **had) == new, "a retry must succeed at the next coordinator, too"
    assert await send(one, new, b"next", version=ADDS_VERSION) is ALL
    assert (await end(one, new, version=5)).error_code == 0
    assert await read_up_to(one, 1) == [b"next"]


async def listed(one: OneBroker, **filters: Any) -> tuple[Sequence[str], Sequence[str]]:
    request = ListTransactionsRequest(**filters)
    answer = await ask(one, ApiKey.LIST_TRANSACTIONS, request)
    assert answer.error_code == 0
    found = answer.transaction_states
    names = [f"{row.transactional_id} {row.transaction_state}" for row in found]
    return names, answer.unknown_state_filters


async def test_transactions_are_described_and_listed(one: OneBroker) -> None:
    assert (await described(one)).error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
    mine = await begin(one)
    await begin(one, transactional_id="other")
    assert await add(one, mine, 0, 1) is ALL
    assert await send(one, mine, b"a", b"b", partition=1) is ALL
    found = await described(one)
    assert (found.error_code, found.transaction_state, found.producer_id, found.producer_epoch) == (
        0, "Ongoing", *mine,
    )  # fmt: skip
    assert [(topic.topic, topic.partitions) for topic in found.topics] == [("t", [0, 1])]
    assert found.transaction_start_time_ms > 0
    both = ["other Empty", "payments Ongoing"]
    assert await listed(one) == (both, [])
    assert await listed(one, state_filters=["Ongoing", "Odd"]) == (both[1:], ["Odd"])
    assert await listed(one, state_filters=["PrepareEpochFence", "Dead"]) == ([], [])
    assert await listed(one, producer_id_filters=[mine.producer_id]) == (both[1:], [])
    assert await listed(one, duration_filter=60_000) == (both[:1], []), (
        "as in Kafka: it began at -1"
    )
    assert await listed(one, transactional_id_pattern="o.*") == (both[:1], [])
    bad = ListTransactionsRequest(transactional_id_pattern="(")
    answer = await ask(one, ApiKey.LIST_TRANSACTIONS, bad)
    assert answer.error_code == ErrorCode.INVALID_REGULAR_EXPRESSION
    topics = [TopicRequest(name="t", partition_indexes=[1])]
    answer = await ask(one, ApiKey.DESCRIBE_PRODUCERS, DescribeProducersRequest(topics=topics))
    (producer,) = answer.topics[0].partitions[0].active_producers
    assert (producer.producer_id, producer.last_sequence) == (mine.producer_id, 1)
    assert (producer.current_txn_start_offset, producer.coordinator_epoch) == (0, -1)
    assert producer.last_timestamp > 0


async def test_clients_may_not_write_to_internal_topics(one: OneBroker) -> None:
    mine = await begin(one)
    assert await add(one, mine, 0, topic=OFFSETS_TOPIC) is ALL, (
        "the topic with the group's offsets must be allowed"
    )


async def test_offsets_can_be_added_before_there_is_any_group(tmp_path: Path) -> None:
    new = OneBroker(tmp_path)
    async with new.serving():
        await ask(new, ApiKey.FIND_COORDINATOR, FindCoordinatorRequest(key=ID, key_type=1), 1)
        await loaded(new)
        await add_offsets(new, await begin(new))


async def test_requests_do_not_wait_for_a_transaction_that_is_stuck(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A partition leader sends its verifications one at a time, so they would delay all others."""
    producer = await begin(one)
    assert await add(one, producer, 0) is ALL
    topic_id = one.replicas.image.topics.by_name["t"]
    one.metadata.write(
        PartitionChangeRecord(topic_id=topic_id, changes=(PartitionChange(0, leader=NO_NODE),))
    )
    with monkeypatch.context() as patch:
        patch.setattr(transaction_partition, "CHANGEABLE_TIMEOUT_S", 0.01)
        assert await ended(one, producer) is ALL
    async with asyncio.timeout(DEADLINE_S / 2):  # One wait would take DEADLINE_S.
        for _ in range(3):
            assert await add(one, producer, 1) is ErrorCode.CONCURRENT_TRANSACTIONS
