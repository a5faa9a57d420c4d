"""This version's nodes start on the directories that the baseline's have written, and lose nothing.

tests/baseline/disks.py says what is in them. If a test fails, this version has broken the promise
of decision 28: correct the version, not the directories.
"""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition

from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from klamm.protocol.messages.describe_transactions import DescribeTransactionsRequest
from klamm.protocol.messages.end_txn import EndTxnRequest
from tests.baseline.disks import (
    BROKER,
    CONTROLLER,
    group_member,
    running_on_golden_disks,
    share_member,
)
from tests.baseline.source import GOLDEN
from tests.deadline import PROCESSES_S, until
from tests.process.raw_broker import PRODUCE_VERSION, RawBroker, produce_request
from tests.process.running import Running
from tests.process.share_scenario import take
from tests.process.shared_cluster import shared

pytestmark = pytest.mark.process

GOLDEN_BYTES_MAX = 128 * 1024


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    directory = tmp_path_factory.mktemp("baseline") / "dir"
    with running_on_golden_disks(directory) as started, shared(started):
        yield started


def committed_offset(cluster: Running, group: str) -> int | None:
    """The group's offset of `plain`, without those of open transactions; None if it has none."""
    settings = {**cluster.client_settings, "group.id": group, "isolation.level": "read_uncommitted"}
    with closing(Consumer(settings)) as consumer:
        (partition,) = consumer.committed([TopicPartition("plain", 0)], PROCESSES_S)
    assert partition.error is None
    return partition.offset if partition.offset >= 0 else None


def describe_transaction(broker: RawBroker, transactional_id: str) -> Any:
    request = DescribeTransactionsRequest(transactional_ids=[transactional_id])

    def describe() -> Any:
        return broker.ask(ApiKey.DESCRIBE_TRANSACTIONS, 0, request).transaction_states[0]

    loading = (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR)
    until(lambda: describe().error_code not in loading, "the coordinator to load its log")
    return describe()


def test_the_golden_files_are_small() -> None:
    assert (
        sum(path.stat().st_size for path in GOLDEN.rglob("*") if path.is_file()) < GOLDEN_BYTES_MAX
    )


@pytest.mark.smoke
def test_records_keep_their_offsets(cluster: Running) -> None:
    assert cluster.records("plain", "offset", "value") == [(1, "one"), (2, "two"), (3, "three")]
    assert cluster.records("compacted", "offset", "value") == [(1, "new"), (2, "last")]


@pytest.mark.smoke
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_keeps_its_member_and_its_offset(cluster: Running, protocol: str) -> None:
    assert committed_offset(cluster, protocol) == 2
    assert cluster.group(protocol).members == 1
    with closing(group_member(cluster, protocol)) as member:
        record = member.poll(PROCESSES_S)
        assert record is not None
        assert record.value() == b"two"


@pytest.mark.smoke
def test_a_share_group_delivers_only_the_released_record_again(cluster: Running) -> None:
    with closing(share_member(cluster)) as member:
        records = take(member)
        assert [(record.value(), record.delivery_count()) for record in records] == [(b"two", 2)]


@pytest.mark.smoke
def test_an_idempotent_producers_retry_is_recognized(cluster: Running) -> None:
    batch = (GOLDEN / BROKER / "idempotent-0" / f"{0:020}.log").read_bytes()
    with RawBroker(cluster.address(BROKER)) as broker:
        request = produce_request("idempotent", batch)
        (topic,) = broker.ask(ApiKey.PRODUCE, PRODUCE_VERSION, request).responses
    (result,) = topic.partition_responses
    assert (result.error_code, result.base_offset) == (ErrorCode.NONE, 0)
    assert cluster.records("idempotent") == ["once"]


@pytest.mark.smoke
def test_a_producer_whose_records_were_deleted_is_known(cluster: Running) -> None:
    """Only `producers.snapshot` has it, and only `leader-epoch-checkpoint` confirms that file. A
    broker that cannot read one of them goes on without the producer."""
    request = DescribeProducersRequest(topics=[TopicRequest(name="trimmed", partition_indexes=[0])])
    with RawBroker(cluster.address(BROKER)) as broker:
        (topic,) = broker.ask(ApiKey.DESCRIBE_PRODUCERS, 0, request).topics
    assert [producer.last_sequence for producer in topic.partitions[0].active_producers] == [1]


@pytest.mark.smoke
def test_transactions_keep_their_outcomes_and_an_open_one_can_commit(cluster: Running) -> None:
    assert cluster.records("payments") == ["committed"]
    offsets = [committed_offset(cluster, group) for group in ("committed", "aborted", "open")]
    assert offsets == [3, None, None]

    with RawBroker(cluster.address(BROKER)) as broker:
        transaction = describe_transaction(broker, "open")
        assert transaction.transaction_state == "Ongoing"
        commit = EndTxnRequest(
            transactional_id="open",
            producer_id=transaction.producer_id,
            producer_epoch=transaction.producer_epoch,
            committed=True,
        )
        assert broker.ask(ApiKey.END_TXN, 3, commit).error_code == ErrorCode.NONE
    until(lambda: "after" in cluster.records("payments"), "the open transaction to end")
    assert cluster.records("payments") == ["committed", "open", "after"]
    until(lambda: committed_offset(cluster, "open") == 3, "the transaction's offset")


@pytest.mark.smoke
def test_the_nodes_find_nothing_damaged_or_lost(cluster: Running) -> None:
    """They would go on without a checkpoint file that they cannot read, and only report it."""
    for metric in ("raft_log_damage_total", "controller_unclean_elections_total"):
        assert cluster.metric(CONTROLLER, metric) == 0
    for metric in ("broker_log_damage_total", "broker_stray_partitions"):
        assert cluster.metric(BROKER, metric) == 0
    for node in (CONTROLLER, BROKER):
        assert " ERROR " not in cluster.log(node)
