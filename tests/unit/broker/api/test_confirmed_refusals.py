"""A coordinator sends final errors and offsets only once it is sure that it still leads."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from broker.api.declaration import Role
from broker.api.served import APIS
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.replica import leader_proofs
from broker.replica.partition import Partition
from broker.replica.producer_state import ProducerEpoch
from broker.transactions import transaction_partition
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.records import (
    ConfigRecord,
    PartitionChange,
    PartitionChangeRecord,
    ResourceType,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.results import error_finder
from klamm.v1 import admin_pb2 as pb
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.asking import ask, message
from tests.unit.broker.api.one_broker import ME, OneBroker, RawClient
from tests.unit.broker.api.worlds import FakeSession
from tests.unit.broker.groups.coordinator import join
from tests.unit.broker.transactions import steps

FOLLOWER = NodeId(2)
INTERNAL_TOPICS = OFFSETS_TOPIC, TRANSACTIONS_TOPIC


@dataclass(frozen=True)
class Refusal:
    key: ApiKey
    code: ErrorCode
    fields: dict[str, Any]
    version: int | None = None

    def __str__(self) -> str:
        return f"{self.key.title}-{self.code.name}"


ZOMBIE = {"transactional_id": steps.ID, "producer_id": 1_001, "producer_epoch": 0}
PRODUCER = {**ZOMBIE, "producer_epoch": 1}
STRANGER = {**ZOMBIE, "producer_id": 7}
IMPOSTOR = {"group_id": "g", "member_id": "other", "group_instance_id": "static"}
JOIN = {
    "session_timeout_ms": 10_000,
    "protocol_type": "consumer",
    "protocols": [{"name": "range"}],
}
OFFSETS = [{"name": "t", "partitions": [{"partition_index": 0}]}]
SHARE_STATE = {"group_id": "none", "topics": [{"partitions": [{"partition": 0}]}]}
MEMBER = {"group_id": "none", "member_id": "a" * 22, "member_epoch": 1}


def verification(producer: dict[str, Any], *, verify_only: bool) -> dict[str, Any]:
    topics = [{"name": "t", "partitions": [0]}]
    return {"transactions": [{**producer, "verify_only": verify_only, "topics": topics}]}


FINAL = (
    Refusal(
        ApiKey.INIT_PRODUCER_ID,
        ErrorCode.PRODUCER_FENCED,
        {**ZOMBIE, "transaction_timeout_ms": 1_000},
    ),
    Refusal(
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ErrorCode.PRODUCER_FENCED,
        verification(ZOMBIE, verify_only=False),
    ),
    Refusal(
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        verification(STRANGER, verify_only=True),
    ),
    Refusal(
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ErrorCode.TRANSACTION_ABORTABLE,
        verification(PRODUCER, verify_only=True),
    ),
    Refusal(ApiKey.ADD_OFFSETS_TO_TXN, ErrorCode.PRODUCER_FENCED, {**ZOMBIE, "group_id": "g"}),
    Refusal(ApiKey.END_TXN, ErrorCode.INVALID_TXN_STATE, {**PRODUCER, "committed": True}),
    Refusal(
        ApiKey.TXN_OFFSET_COMMIT,
        ErrorCode.UNKNOWN_MEMBER_ID,
        {**PRODUCER, "group_id": "g", "member_id": "other", "generation_id": 1, "topics": OFFSETS},
        version=5,
    ),
    Refusal(ApiKey.JOIN_GROUP, ErrorCode.FENCED_INSTANCE_ID, {**JOIN, **IMPOSTOR}),
    Refusal(
        ApiKey.JOIN_GROUP,
        ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
        {**JOIN, "group_id": "g", "protocol_type": "connect"},
    ),
    Refusal(ApiKey.SYNC_GROUP, ErrorCode.FENCED_INSTANCE_ID, IMPOSTOR, version=4),
    Refusal(ApiKey.HEARTBEAT, ErrorCode.FENCED_INSTANCE_ID, IMPOSTOR),
    Refusal(
        ApiKey.LEAVE_GROUP,
        ErrorCode.UNKNOWN_MEMBER_ID,
        {"group_id": "g", "members": [{"group_instance_id": "none"}]},
    ),
    Refusal(ApiKey.CONSUMER_GROUP_HEARTBEAT, ErrorCode.GROUP_ID_NOT_FOUND, MEMBER),
    Refusal(ApiKey.SHARE_GROUP_HEARTBEAT, ErrorCode.GROUP_ID_NOT_FOUND, MEMBER),
    Refusal(
        ApiKey.OFFSET_COMMIT,
        ErrorCode.FENCED_INSTANCE_ID,
        {**IMPOSTOR, "generation_id_or_member_epoch": 1, "topics": OFFSETS},
        version=9,
    ),
    Refusal(
        ApiKey.OFFSET_COMMIT,
        ErrorCode.UNKNOWN_MEMBER_ID,
        {"group_id": "g", "topics": OFFSETS},
        version=9,
    ),
    Refusal(ApiKey.OFFSET_DELETE, ErrorCode.GROUP_ID_NOT_FOUND, {"group_id": "none"}),
    Refusal(ApiKey.DELETE_GROUPS, ErrorCode.NON_EMPTY_GROUP, {"groups_names": ["g"]}),
    Refusal(ApiKey.DELETE_GROUPS, ErrorCode.GROUP_ID_NOT_FOUND, {"groups_names": ["none"]}),
    Refusal(ApiKey.ALTER_SHARE_GROUP_OFFSETS, ErrorCode.GROUP_ID_NOT_FOUND, {"group_id": "g"}),
    Refusal(ApiKey.DELETE_SHARE_GROUP_OFFSETS, ErrorCode.GROUP_ID_NOT_FOUND, {"group_id": "none"}),
    Refusal(ApiKey.READ_SHARE_GROUP_STATE, ErrorCode.GROUP_ID_NOT_FOUND, SHARE_STATE),
    Refusal(ApiKey.WRITE_SHARE_GROUP_STATE, ErrorCode.GROUP_ID_NOT_FOUND, SHARE_STATE),
)
NO_TRANSACTION = next(refusal for refusal in FINAL if refusal.key is ApiKey.END_TXN)

IMMEDIATE = (
    Refusal(ApiKey.INIT_PRODUCER_ID, ErrorCode.INVALID_TRANSACTION_TIMEOUT, PRODUCER),
    Refusal(ApiKey.HEARTBEAT, ErrorCode.UNKNOWN_MEMBER_ID, {"group_id": "g", "member_id": "other"}),
    Refusal(ApiKey.SYNC_GROUP, ErrorCode.INCONSISTENT_GROUP_PROTOCOL, IMPOSTOR),
    Refusal(ApiKey.JOIN_GROUP, ErrorCode.MEMBER_ID_REQUIRED, {**JOIN, "group_id": "g"}),
    Refusal(ApiKey.DESCRIBE_GROUPS, ErrorCode.GROUP_ID_NOT_FOUND, {"groups": ["none"]}),
)


@pytest.fixture
async def one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[OneBroker]:
    """A coordinator of a producer in epoch 1 and of a group with one static member."""
    monkeypatch.setattr(transaction_partition, "WRITE_TIMEOUT_MS", 3_600_000)
    made = OneBroker(
        tmp_path, offsets_topic_num_partitions="1", transaction_state_log_num_partitions="1"
    )
    async with made.serving():
        topic = pb.NewTopic(name="t", num_partitions=1, replication_factor=1)
        await made.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
        for key_type in (0, 1):
            find = message(ApiKey.FIND_COORDINATOR, {"key": "g", "key_type": key_type})
            await ask(made, ApiKey.FIND_COORDINATOR, find, 1)
        await steps.loaded(made)
        await steps.begin(made)
        assert await steps.begin(made) == (PRODUCER["producer_id"], PRODUCER["producer_epoch"])
        assert not (await join(made, group_instance_id="static")).error_code
        made.register(FOLLOWER)
        yield made


def change_partitions(one: OneBroker, leader: NodeId) -> None:
    """Put a follower into the ISR of both internal topics. It fetches only in `follow`."""
    for name in INTERNAL_TOPICS:
        topic = one.metadata.image.topics.named(name)
        assert topic is not None
        both = ME, FOLLOWER
        new_leader = None if leader == ME else leader
        change = PartitionChange(partition=0, replicas=both, isr=both, leader=new_leader)
        one.metadata.write(PartitionChangeRecord(topic_id=topic.topic_id, changes=(change,)))


def replica_of(one: OneBroker, topic: str) -> Partition:
    replica = one.replicas.partition(topic, 0)
    assert replica is not None
    return replica


def records_written(one: OneBroker) -> int:
    return sum(replica_of(one, topic).log.end_offset for topic in INTERNAL_TOPICS)


def follower_fetch(one: OneBroker, topic: str) -> Any:
    """The request with which the follower reports that it has the whole log."""
    replica = replica_of(one, topic)
    row = {
        "fetch_offset": replica.log.end_offset,
        "current_leader_epoch": replica.leader_epoch,
        "last_fetched_epoch": replica.leader_epoch,
    }
    fields = {"replica_id": FOLLOWER, "topics": [{"topic": topic, "partitions": [row]}]}
    return message(ApiKey.FETCH, fields)


async def follow(one: OneBroker, topic: str) -> None:
    await ask(one, ApiKey.FETCH, follower_fetch(one, topic), 12)


async def errors(one: OneBroker, refusal: Refusal) -> set[ErrorCode]:
    version = refusal.key.max_version if refusal.version is None else refusal.version
    response = await ask(one, refusal.key, message(refusal.key, refusal.fields), version)
    return set(map(ErrorCode, error_finder(refusal.key, version)(response)))


async def until_waiting(one: OneBroker, refusal: Refusal) -> "asyncio.Task[set[ErrorCode]]":
    """Send a request, and wait until the coordinator has written a record for it, or responded."""
    before = records_written(one)
    asking = asyncio.create_task(errors(one, refusal))
    await wait_until(lambda: asking.done() or records_written(one) > before)
    return asking


@pytest.mark.parametrize("refusal", FINAL, ids=str)
async def test_only_a_coordinator_that_still_leads_sends_a_final_error(
    one: OneBroker, refusal: Refusal
) -> None:
    change_partitions(one, leader=ME)
    asking = await until_waiting(one, refusal)
    for topic in INTERNAL_TOPICS:
        await follow(one, topic)
    assert await asking == {refusal.code}

    asking = await until_waiting(one, refusal)
    change_partitions(one, leader=FOLLOWER)
    assert await asking == {ErrorCode.NOT_COORDINATOR}


def test_every_change_at_a_coordinator_is_tested() -> None:
    roles = Role.GROUP_COORDINATOR, Role.TRANSACTION_COORDINATOR
    keys = {api.key for api in APIS.values() if api.role in roles}
    reads = {key for key in keys if "DESCRIBE" in key.name} | {ApiKey.OFFSET_FETCH}
    assert keys - reads == {refusal.key for refusal in FINAL}


@pytest.mark.parametrize("refusal", IMMEDIATE, ids=str)
async def test_other_errors_do_not_wait_for_followers(one: OneBroker, refusal: Refusal) -> None:
    change_partitions(one, leader=ME)
    assert await errors(one, refusal) == {refusal.code}


async def test_refusals_share_a_confirmation_that_began_after_they_arrived(one: OneBroker) -> None:
    change_partitions(one, leader=ME)
    before = records_written(one)
    first = await until_waiting(one, NO_TRANSACTION)
    later = [asyncio.create_task(errors(one, NO_TRANSACTION)) for _ in range(50)]
    await asyncio.sleep(0)  # They run until they have to wait.
    await follow(one, TRANSACTIONS_TOPIC)
    assert await first == {NO_TRANSACTION.code}
    await wait_until(lambda: records_written(one) > before + 1)
    assert not any(task.done() for task in later)
    await follow(one, TRANSACTIONS_TOPIC)
    assert await asyncio.gather(*later) == [{NO_TRANSACTION.code}] * 50
    assert records_written(one) == before + 2


async def test_a_zombies_batches_do_not_hold_up_its_successor(one: OneBroker) -> None:
    """If each of them waited for a commit of its own, a zombie that retries faster than that would
    keep its successor from ever writing."""

    def send(epoch: int) -> "asyncio.Task[ErrorCode]":
        producer = ProducerEpoch(1_001, epoch)
        return asyncio.create_task(steps.send(one, producer, b"x", version=steps.ADDS_VERSION))

    change_partitions(one, leader=ME)
    before = records_written(one)
    zombies = [send(epoch=0) for _ in range(20)]
    await wait_until(lambda: records_written(one) == before + 1)
    successor = send(epoch=1)
    await wait_until(lambda: records_written(one) == before + 2)
    await follow(one, TRANSACTIONS_TOPIC)
    await wait_until(lambda: all(task.done() for task in (*zombies, successor)))
    assert {task.result() for task in zombies} == {ErrorCode.INVALID_PRODUCER_EPOCH}
    assert successor.result() is ErrorCode.NONE


@pytest.mark.parametrize(
    ("key", "fields"),
    [
        (ApiKey.DELETE_GROUPS, {"groups_names": [f"none-{number}" for number in range(100)]}),
        (
            ApiKey.LEAVE_GROUP,
            {"group_id": "g", "members": [{"member_id": f"{number}"} for number in range(100)]},
        ),
    ],
)
async def test_each_request_causes_one_confirmation(
    one: OneBroker, key: ApiKey, fields: dict[str, Any]
) -> None:
    client = await RawClient.connect(one.listeners.ports["PLAINTEXT"])
    before = records_written(one)
    for count in (1, 2):
        response = await client.ask(key, key.max_version, message(key, fields))
        assert len(error_finder(key, key.max_version)(response)) == 100
        assert records_written(one) == before + count


async def test_a_refusal_that_nobody_confirms_becomes_retriable(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_partition, "WRITE_TIMEOUT_MS", 1)
    await steps.next_coordinator(one)
    change_partitions(one, leader=ME)
    assert await errors(one, NO_TRANSACTION) == {ErrorCode.COORDINATOR_NOT_AVAILABLE}


async def test_a_replaced_coordinator_does_not_take_a_later_commit_for_a_retry(
    one: OneBroker,
) -> None:
    """Before transaction version 2, nothing in EndTxn says which transaction it ends."""
    producer = await steps.begin(one)
    assert await steps.add(one, producer, 0) is ErrorCode.NONE
    assert await steps.ended(one, producer) is ErrorCode.NONE
    await steps.in_state(one, "CompleteCommit")
    change_partitions(one, leader=ME)
    fields = {**PRODUCER, "producer_epoch": producer.epoch, "committed": True}
    asking = await until_waiting(one, Refusal(ApiKey.END_TXN, ErrorCode.NONE, fields, version=4))
    change_partitions(one, leader=FOLLOWER)
    assert await asking == {ErrorCode.NOT_COORDINATOR}


async def test_confirmations_leave_no_trace_in_the_next_coordinator(one: OneBroker) -> None:
    for refusal in FINAL:
        await errors(one, refusal)
    await steps.next_coordinator(one)
    await steps.reload_groups(one)
    groups = await ask(one, ApiKey.LIST_GROUPS, message(ApiKey.LIST_GROUPS, {}))
    listed = await ask(one, ApiKey.LIST_TRANSACTIONS, message(ApiKey.LIST_TRANSACTIONS, {}))
    assert {group.group_id for group in groups.groups} <= {"g"}
    assert [state.transactional_id for state in listed.transaction_states] == [steps.ID]


READS = (
    Refusal(ApiKey.OFFSET_FETCH, ErrorCode.NONE, {"group_id": "g"}, 7),
    Refusal(ApiKey.OFFSET_FETCH, ErrorCode.NONE, {"groups": [{"group_id": "g"}]}),
    Refusal(ApiKey.OFFSET_DELETE, ErrorCode.NONE, {"group_id": "g"}),
)


@pytest.fixture
def session(one: OneBroker) -> FakeSession:
    """The broker's session, which holds no lease at first."""
    one.session.has_lease = False
    return one.session


def shrink_isr_below_minimum(one: OneBroker, name: str = OFFSETS_TOPIC) -> None:
    topic = one.metadata.image.topics.named(name)
    assert topic is not None
    change = PartitionChange(partition=0, replicas=(ME, FOLLOWER), isr=(ME,))
    one.metadata.write(
        ConfigRecord(
            resource_type=ResourceType.TOPIC,
            resource_name=name,
            key="min.insync.replicas",
            value="2",
        )
    )
    one.metadata.write(PartitionChangeRecord(topic_id=topic.topic_id, changes=(change,)))


@pytest.mark.parametrize("read", READS, ids=str)
async def test_only_a_coordinator_that_still_leads_reports_offsets(
    one: OneBroker, session: FakeSession, read: Refusal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_proofs, "FOLLOWERS_FIRST_S", DEADLINE_S)
    change_partitions(one, leader=ME)
    before = records_written(one)
    follower = await RawClient.connect(one.listeners.ports["PLAINTEXT"])
    asking = asyncio.create_task(errors(one, read))
    await follower.ask(ApiKey.FETCH, 12, follower_fetch(one, OFFSETS_TOPIC))
    assert not asking.done(), "that fetch may have been sent before the request"
    await follower.ask(ApiKey.FETCH, 12, follower_fetch(one, OFFSETS_TOPIC))
    assert await asking == set()
    assert records_written(one) == before, "a monitor would make the brokers write continually"

    asking = asyncio.create_task(errors(one, read))
    await asyncio.sleep(0)  # It runs until it has to wait.
    change_partitions(one, leader=FOLLOWER)
    assert await asking == {ErrorCode.NOT_COORDINATOR}
    assert session.lease_requests == 0


async def test_offsets_that_need_no_confirmation(one: OneBroker, session: FakeSession) -> None:
    assert await errors(one, READS[0]) == set(), "the partition has one replica"
    change_partitions(one, leader=ME)
    session.has_lease = True
    assert await errors(one, READS[0]) == set()
    assert session.lease_requests == 0


@pytest.mark.parametrize("read", READS, ids=str)
async def test_a_coordinator_without_followers_asks_for_a_lease(
    one: OneBroker, session: FakeSession, read: Refusal, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_isr_below_minimum(one)
    with monkeypatch.context() as patch:
        patch.setattr(leader_proofs, "WAIT_S_MAX", 0.001)
        assert await errors(one, read) == {ErrorCode.COORDINATOR_NOT_AVAILABLE}

    asking = asyncio.create_task(errors(one, read))
    await wait_until(lambda: session.lease_requests > 0)
    session.has_lease = True
    one.replicas.on_lease()
    assert await asking == set()


async def test_a_request_for_many_groups_waits_for_only_one_failed_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_proofs, "FOLLOWERS_FIRST_S", 0)
    monkeypatch.setattr(leader_proofs, "WAIT_S_MAX", leader_proofs.CHECK_S)
    one = OneBroker(tmp_path, offsets_topic_num_partitions="6")
    async with one.serving():
        await ask(one, ApiKey.FIND_COORDINATOR, message(ApiKey.FIND_COORDINATOR, {"key": "g"}), 1)
        await wait_until(lambda: len(one.groups.partitions.loaded()) == 6)
        one.register(FOLLOWER)
        both = ME, FOLLOWER
        changes = tuple(PartitionChange(partition=i, replicas=both, isr=both) for i in range(6))
        topic_id = one.metadata.image.topics.by_name[OFFSETS_TOPIC]
        one.metadata.write(PartitionChangeRecord(topic_id=topic_id, changes=changes))
        one.session.has_lease = False

        groups = [{"group_id": f"group-{number}"} for number in range(30)]
        request = message(ApiKey.OFFSET_FETCH, {"groups": groups, "require_stable": True})
        client = await RawClient.connect(one.listeners.ports["PLAINTEXT"])
        response = await client.ask(ApiKey.OFFSET_FETCH, 8, request)
        await client.close()

    codes = [group.error_code for group in response.groups]
    assert codes == [ErrorCode.COORDINATOR_NOT_AVAILABLE] * len(groups)
    assert one.session.lease_requests == 1


async def test_a_replaced_coordinator_does_not_return_a_share_groups_state(one: OneBroker) -> None:
    topic_id = one.metadata.image.topics.by_name["t"]
    offsets = {"group_id": "s", "topics": [{"topic_name": "t", "partitions": [{}]}]}
    alter = Refusal(ApiKey.ALTER_SHARE_GROUP_OFFSETS, ErrorCode.NONE, offsets)
    assert await errors(one, alter) == set()
    state = {"group_id": "s", "topics": [{"topic_id": topic_id, "partitions": [{}]}]}
    read = Refusal(ApiKey.READ_SHARE_GROUP_STATE, ErrorCode.NONE, state)
    assert await errors(one, read) == set()
    change_partitions(one, leader=ME)
    asking = await until_waiting(one, read)
    change_partitions(one, leader=FOLLOWER)
    assert await asking == {ErrorCode.NOT_COORDINATOR}


@pytest.mark.parametrize("verify_only", [False, True])
async def test_a_verification_does_not_wait_for_a_record_that_cannot_be_committed(
    one: OneBroker, verify_only: bool
) -> None:
    """A partition leader sends its verifications one at a time, so it would delay all others."""
    key = ApiKey.ADD_PARTITIONS_TO_TXN
    code = ErrorCode.COORDINATOR_NOT_AVAILABLE
    change_partitions(one, leader=ME)
    add = Refusal(key, code, verification(PRODUCER, verify_only=False))
    uncommitted = await until_waiting(one, add)
    shrink_isr_below_minimum(one, TRANSACTIONS_TOPIC)
    retry = replace(add, fields=verification(PRODUCER, verify_only=verify_only))
    async with asyncio.timeout(DEADLINE_S / 2):
        assert await errors(one, retry) == {code}
    uncommitted.cancel()


async def test_the_next_transaction_is_committed_together_with_the_last_completion(
    one: OneBroker,
) -> None:
    producer = ProducerEpoch(1_001, 1)
    assert await steps.add(one, producer, 0) is ErrorCode.NONE
    change_partitions(one, leader=ME)
    before = records_written(one)
    ending = asyncio.create_task(steps.ended(one, producer))
    await wait_until(lambda: records_written(one) == before + 1)
    await follow(one, TRANSACTIONS_TOPIC)
    assert await ending is ErrorCode.NONE
    await wait_until(lambda: records_written(one) == before + 2)  # CompleteCommit.
    adding = asyncio.create_task(steps.add(one, producer, 0))
    await wait_until(lambda: adding.done() or records_written(one) == before + 3)
    # If the producer wrote now, the next coordinator could repeat the marker after its records.
    assert not adding.done()
    await follow(one, TRANSACTIONS_TOPIC)
    assert await adding is ErrorCode.NONE
