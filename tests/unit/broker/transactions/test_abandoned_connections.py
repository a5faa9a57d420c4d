"""A request that its client has given up does not undo or end later work."""

from typing import Any
from uuid import UUID

import pytest

from broker.coordination import late_requests
from broker.coordination.late_requests import Committers, LateRequestError
from broker.moments import Moment
from broker.replica.producer_state import ProducerEpoch
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.results import error_finder
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, RawClient
from tests.unit.broker.groups import coordinator as group
from tests.unit.broker.transactions import steps
from tests.unit.broker.transactions.steps import ALL

LATE = ErrorCode.COORDINATOR_NOT_AVAILABLE


async def connect(one: OneBroker) -> RawClient:
    """Open a connection, and wait until the broker has accepted it."""
    client = await RawClient.connect(one.listeners.ports["PLAINTEXT"])
    await client.ask(ApiKey.API_VERSIONS, 0, message(ApiKey.API_VERSIONS, {}))
    return client


async def code_of(client: RawClient, key: ApiKey, version: int, /, **fields: Any) -> ErrorCode:
    response = await client.ask(key, version, message(key, fields))
    return next(map(ErrorCode, error_finder(key, version)(response)), ErrorCode.NONE)


def of_producer(producer: ProducerEpoch, prefix: str = "") -> dict[str, Any]:
    fields = zip(
        ("transactional_id", "producer_id", "producer_epoch"), (steps.ID, *producer), strict=True
    )
    return {prefix + name: value for name, value in fields}


async def add(client: RawClient, producer: ProducerEpoch) -> None:
    fields = of_producer(producer, "v3_and_below_")
    topics = [{"name": "t", "partitions": [0]}]
    key = ApiKey.ADD_PARTITIONS_TO_TXN
    assert await code_of(client, key, 3, **fields, v3_and_below_topics=topics) is ALL


async def end(client: RawClient, producer: ProducerEpoch, *, is_commit: bool) -> ErrorCode:
    return await code_of(client, ApiKey.END_TXN, 3, **of_producer(producer), committed=is_commit)


def topics_with(offset: int, partition: int = 0) -> list[dict[str, Any]]:
    row = {"partition_index": partition, "committed_offset": offset}
    return [{"name": "t", "partitions": [row]}]


async def commit(client: RawClient, offset: int, partition: int = 0, **fields: Any) -> ErrorCode:
    topics = topics_with(offset, partition)
    return await code_of(client, ApiKey.OFFSET_COMMIT, 8, group_id="g", topics=topics, **fields)


@pytest.mark.parametrize("has_failed_over", [False, True])
async def test_a_late_commit_does_not_end_the_next_transaction(
    one: OneBroker, has_failed_over: bool
) -> None:
    producer = await steps.begin(one)
    abandoned = await connect(one)
    await add(abandoned, producer)
    assert await steps.send(one, producer, b"committed") is ALL
    current = await connect(one)
    assert await end(current, producer, is_commit=True) is ALL
    await add(current, producer)
    assert await steps.send(one, producer, b"aborted", sequence=1) is ALL
    if has_failed_over:
        await steps.next_coordinator(one)
    assert await end(abandoned, producer, is_commit=True) is LATE
    assert await abandoned.is_closed()
    assert await end(await connect(one), producer, is_commit=False) is ALL
    await steps.in_state(one, "CompleteAbort")
    assert (await steps.fetched(one))[0] == [b"committed"]


async def test_a_new_coordinator_closes_the_connection_of_a_producer_that_may_not_retry(
    one: OneBroker,
) -> None:
    producer = await steps.begin(one)
    unnamed, named, unrelated = [await connect(one) for _ in range(3)]
    software = {"client_software_name": "kgo", "client_software_version": "1.0"}
    await named.ask(ApiKey.API_VERSIONS, 3, message(ApiKey.API_VERSIONS, software))
    await add(unnamed, producer)
    await add(named, producer)
    assert await code_of(unrelated, ApiKey.FIND_COORDINATOR, 2, key="other", key_type=1) is ALL
    partitions = one.transactions.coordinator.partitions
    partitions.close()
    partitions.on_metadata_change(one.replicas.image)
    await steps.loaded(one)
    assert await unnamed.is_closed()
    assert await code_of(unrelated, ApiKey.FIND_COORDINATOR, 2, key="other", key_type=1) is ALL
    assert await end(named, producer, is_commit=True) is LATE
    assert await end(await connect(one), producer, is_commit=True) is ALL


async def test_one_connection_serves_many_transactions(one: OneBroker) -> None:
    producer = await steps.begin(one)
    client = await connect(one)
    for is_commit in (True, False, True):
        await add(client, producer)
        await steps.add_offsets(one, producer)
        assert await end(client, producer, is_commit=is_commit) is ALL
    assert await end(client, producer, is_commit=True) is ALL, "a retry"


@pytest.mark.parametrize("is_member", [False, True])
@pytest.mark.parametrize("late_offset", [1, 9])
async def test_a_late_offset_commit_does_not_undo_a_later_one(
    one: OneBroker, is_member: bool, late_offset: int
) -> None:
    sender: dict[str, Any] = {}
    if is_member:
        joined = await group.join(one)
        member = {"group_id": "g", "member_id": joined.member_id}
        sync = message(ApiKey.SYNC_GROUP, {**member, "generation_id": joined.generation_id})
        await (await connect(one)).ask(ApiKey.SYNC_GROUP, 3, sync)
        sender = {
            "member_id": joined.member_id,
            "generation_id_or_member_epoch": joined.generation_id,
        }
    abandoned = await connect(one)
    current = await connect(one)
    assert await commit(current, 5, **sender) is ALL
    assert await commit(abandoned, late_offset, **sender) is LATE
    assert await abandoned.is_closed()
    assert await steps.committed(one) == 5
    assert await commit(current, 2, **sender) is ALL, "a deliberate rewind"
    assert await steps.committed(one) == 2


async def test_clients_that_commit_different_partitions_do_not_disturb_each_other(
    one: OneBroker,
) -> None:
    clients = [await connect(one), await connect(one)]
    for offset in range(3):
        assert [await commit(client, offset, at) for at, client in enumerate(clients)] == [ALL] * 2


async def test_a_late_offset_commit_does_not_undo_one_at_another_coordinator(
    one: OneBroker,
) -> None:
    abandoned = await connect(one)
    surviving = await connect(one)
    assert await commit(abandoned, 5) is ALL  # It stands for the other coordinator's record.
    await steps.reload_groups(one)
    assert await commit(abandoned, 1) is LATE
    assert await commit(surviving, 6) is ALL
    assert await commit(await connect(one), 1) is ALL


@pytest.mark.parametrize("version", [3, 5])
async def test_a_late_transactional_offset_does_not_undo_a_later_one(
    one: OneBroker, version: int
) -> None:
    producer = await steps.begin(one)
    await steps.add_offsets(one, producer)
    abandoned = await connect(one)
    fields = {**of_producer(producer), "group_id": "g"}
    key = ApiKey.TXN_OFFSET_COMMIT
    assert await code_of(await connect(one), key, version, **fields, topics=topics_with(5)) is ALL
    assert await code_of(abandoned, key, version, **fields, topics=topics_with(1)) is LATE
    assert await steps.ended(one, producer) is ALL
    await steps.committed_as(one, 5)


def test_the_longest_silent_committer_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_requests, "SENDERS_MAX", 2)
    committers = Committers()
    for sender in ("active", "silent", "active", "new"):
        committers.check_and_note([sender], Moment(2))
    assert len(committers) == 2
    with pytest.raises(LateRequestError):
        committers.check_and_note(["active"], Moment(1))
    committers.check_and_note(["silent"], Moment(1))


async def write_marker(
    one: OneBroker, producer: ProducerEpoch, number: int, **target: Any
) -> ErrorCode:
    """Send a commit marker of the first transaction version, as another broker does."""
    replica = one.replicas.partition("t", 0)
    assert replica is not None
    target = {"topic_id": replica.topic_id, "leader_epochs": [replica.leader_epoch], **target}
    marker = {
        "producer_id": producer.producer_id,
        "producer_epoch": producer.epoch,
        "transaction_result": True,
        "topics": [{"name": "t", "partition_indexes": [0], **target}],
    }
    fields = {"markers": [marker], "sender_id": UUID(int=1), "request_number": number}
    return await code_of(await connect(one), ApiKey.WRITE_TXN_MARKERS, 2, **fields)


@pytest.mark.parametrize(
    ("number", "target"),
    [
        pytest.param(1, {}, id="resent to this leader"),
        pytest.param(3, {"leader_epochs": [77]}, id="meant for another leader epoch"),
        pytest.param(3, {"topic_id": UUID(int=77)}, id="meant for another topic"),
    ],
)
async def test_a_late_marker_does_not_end_the_next_transaction(
    one: OneBroker, number: int, target: dict[str, Any]
) -> None:
    producer = await steps.begin(one)
    assert await steps.add(one, producer, 0) is ALL
    assert await steps.send(one, producer, b"committed") is ALL
    assert await write_marker(one, producer, 2) is ALL
    assert await steps.send(one, producer, b"open", sequence=1) is ALL
    assert await write_marker(one, producer, number, **target) is not ALL
    assert (await steps.fetched(one))[0] == [b"committed"]


@pytest.mark.parametrize("verify_only", [False, True])
async def test_a_coordinator_verifies_only_a_topic_that_it_knows(
    one: OneBroker, verify_only: bool
) -> None:
    producer = await steps.begin(one)
    assert await steps.add(one, producer, 0) is ALL
    client = await connect(one)
    codes = []
    for topic_id in (UUID(int=77), one.replicas.image.topics.by_name["t"], UUID(int=0)):
        topics = [{"name": "t", "topic_id": topic_id, "partitions": [0]}]
        transactions = [{**of_producer(producer), "verify_only": verify_only, "topics": topics}]
        key = ApiKey.ADD_PARTITIONS_TO_TXN
        codes.append(await code_of(client, key, 5, transactions=transactions))
    assert codes == [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ALL, ALL]
