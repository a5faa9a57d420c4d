"""This version's nodes start on data directories that earlier commits wrote, and lose nothing.

tests/baseline/disks.py says what is in them. If a test fails, this version has broken the promise
of decision 28: fix the code or add a migration, and never change the directories.
"""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition

from controller.quorum.disk.startup_recovery import METADATA_LOG
from klamm.common.errors import ErrorCode
from klamm.metadata import backup
from klamm.metadata.access import ScramMechanism
from klamm.metadata.loader import MetadataLoader
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from klamm.protocol.messages.describe_transactions import DescribeTransactionsRequest
from klamm.protocol.messages.end_txn import EndTxnRequest
from klamm.protocol.messages.offset_fetch import OffsetFetchRequest
from klamm.security import scram
from klamm.storage.files import SystemFiles
from tests.baseline.disks import (
    BROKER,
    CONTROLLER,
    SAMPLES,
    TIMEOUT_MS,
    WRITTEN_MS,
    group_member,
    running_on_sample,
    share_member,
)
from tests.baseline.source import BASELINE
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command
from tests.process.raw_broker import PRODUCE_VERSION, RawBroker, produce_request
from tests.process.running import Running
from tests.process.share_scenario import take
from tests.process.shared_cluster import shared

pytestmark = [pytest.mark.process, pytest.mark.smoke]

OLDEST_SAMPLE = "615214ae"
SAMPLE_NAMES = sorted(path.name for path in SAMPLES.iterdir() if path.is_dir())
SAMPLE_BYTES_MAX = 32 * 1024


@pytest.fixture(scope="module", params=SAMPLE_NAMES)
def sample(request: pytest.FixtureRequest) -> Path:
    return Path(SAMPLES, request.param)


@pytest.fixture(scope="module")
def cluster(sample: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    directory = tmp_path_factory.mktemp(sample.name) / "dir"
    with running_on_sample(sample, directory) as started, shared(started):
        yield started


def describe_configs(cluster: Running, *entity: str) -> dict[str, str]:
    """The configs that are set on a topic, a group or the brokers."""
    output = kafka_command("kafka-configs", *cluster.command_options(), "--describe", *entity)
    return dict(re.findall(r"^  (\S+?)=(\S*) sensitive=", output, re.MULTILINE))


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


def test_the_promised_commits_have_samples() -> None:
    assert {OLDEST_SAMPLE, BASELINE[:8]} <= set(SAMPLE_NAMES)


def test_the_sample_is_small(sample: Path) -> None:
    sizes = [path.stat().st_size for path in sample.rglob("*") if path.is_file()]
    assert sum(sizes) < SAMPLE_BYTES_MAX


def test_the_metadata_log_and_its_snapshot_agree(sample: Path) -> None:
    """A controller starts from the snapshot, so the other tests do not replay the log before it."""
    log = sample / CONTROLLER / METADATA_LOG
    (snapshot_file,) = log.glob("*.checkpoint")
    snapshot = backup.read(SystemFiles(), snapshot_file)
    loader = MetadataLoader()
    loader.load((log / f"{0:020}.log").read_bytes(), snapshot.end.offset)
    assert loader.image == snapshot.image

    mechanism = ScramMechanism.SCRAM_SHA_256
    stored = snapshot.image.scram["alice", mechanism]
    salted = scram.salted_password(mechanism, "secret", stored.salt, 4096)
    assert stored == scram.credential(mechanism, salted, stored.salt, 4096)


def test_topics_and_configs_are_kept(cluster: Running) -> None:
    assert kafka_command("kafka-topics", *cluster.command_options(), "--list").split() == [
        *("__consumer_offsets", "__transaction_state", "compacted", "idempotent"),
        *("packed", "payments", "plain", "trimmed"),
    ]
    assert describe_configs(cluster, "--topic", "compacted") == {
        "cleanup.policy": "compact",
        "segment.ms": str(TIMEOUT_MS),
    }
    assert describe_configs(cluster, "--group", "share") == {"share.auto.offset.reset": "earliest"}
    assert describe_configs(cluster, "--broker-defaults") == {
        "log.retention.ms": "86400000",
        "min.insync.replicas": "1",
    }


def test_acls_users_and_quotas_are_kept(cluster: Running) -> None:
    server = cluster.command_options()
    assert re.findall(r"\((.*)\)", kafka_command("kafka-acls", *server, "--list")) == [
        "resourceType=TOPIC, name=plain, patternType=LITERAL",
        "principal=User:alice, host=*, operation=READ, permissionType=ALLOW",
    ]
    users = kafka_command("kafka-configs", *server, "--describe", "--entity-type", "users")
    assert users.splitlines() == [
        "Quota configs for user-principal 'alice' are producer_byte_rate=1024.0",
        "SCRAM credential configs for user-principal 'alice' are SCRAM-SHA-256=iterations=4096",
    ]


def test_records_are_kept(cluster: Running) -> None:
    fields = ("offset", "key", "value", "timestamp", "headers")
    topics = ("plain", "packed", "compacted", "trimmed")
    assert {topic: cluster.records(topic, *fields) for topic in topics} == {
        "plain": [
            (1, "key", "one", WRITTEN_MS, []),
            (2, "key", "two", WRITTEN_MS, []),
            (3, "key", "three", WRITTEN_MS, []),
        ],
        "packed": [
            (0, "key", "zipped", WRITTEN_MS, [("padding", "\0" * 200)]),
            (1, "key", None, WRITTEN_MS + 1, []),
        ],
        "compacted": [
            (1, "key", "new", WRITTEN_MS, []),
            (2, "other", "last", WRITTEN_MS + TIMEOUT_MS + 1, []),
        ],
        "trimmed": [],
    }


def test_an_offset_with_a_retention_time_is_kept(cluster: Running) -> None:
    assert committed_offset(cluster, "expiring") == 3
    request = OffsetFetchRequest(group_id="expiring", topics=None)
    with RawBroker(cluster.address(BROKER)) as broker:
        (topic,) = broker.ask(ApiKey.OFFSET_FETCH, 7, request).topics
    assert [partition.metadata for partition in topic.partitions] == ["note"]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_keeps_its_member_and_its_offset(cluster: Running, protocol: str) -> None:
    assert committed_offset(cluster, protocol) == 2
    assert cluster.group(protocol).members == 1
    with closing(group_member(cluster, protocol)) as member:
        record = member.poll(PROCESSES_S)
        assert record is not None
        assert record.value() == b"two"


def test_a_share_group_delivers_only_the_released_record_again(cluster: Running) -> None:
    with closing(share_member(cluster)) as member:
        records = take(member)
        assert [(record.value(), record.delivery_count()) for record in records] == [(b"two", 2)]


def test_an_idempotent_producers_retry_is_recognized(cluster: Running, sample: Path) -> None:
    batch = (sample / BROKER / "idempotent-0" / f"{0:020}.log").read_bytes()
    with RawBroker(cluster.address(BROKER)) as broker:
        request = produce_request("idempotent", batch)
        (topic,) = broker.ask(ApiKey.PRODUCE, PRODUCE_VERSION, request).responses
    (result,) = topic.partition_responses
    assert (result.error_code, result.base_offset) == (ErrorCode.NONE, 0)
    assert cluster.records("idempotent") == ["once"]


def test_a_producer_whose_records_were_deleted_is_known(cluster: Running) -> None:
    """Only `producers.snapshot` has it, and only `leader-epoch-checkpoint` confirms that file. A
    broker that cannot read one of them goes on without the producer."""
    request = DescribeProducersRequest(topics=[TopicRequest(name="trimmed", partition_indexes=[0])])
    with RawBroker(cluster.address(BROKER)) as broker:
        (topic,) = broker.ask(ApiKey.DESCRIBE_PRODUCERS, 0, request).topics
    assert [producer.last_sequence for producer in topic.partitions[0].active_producers] == [1]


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


def test_the_nodes_find_nothing_damaged_or_lost(cluster: Running) -> None:
    """They would go on without a checkpoint file that they cannot read, and only report it."""
    for metric in ("raft_log_damage_total", "controller_unclean_elections_total"):
        assert cluster.metric(CONTROLLER, metric) == 0
    for metric in ("broker_log_damage_total", "broker_stray_partitions"):
        assert cluster.metric(BROKER, metric) == 0
    for node in (CONTROLLER, BROKER):
        assert " ERROR " not in cluster.log(node)


def test_a_reset_keeps_the_minimum_that_an_old_cluster_must_store(tmp_path: Path) -> None:
    with running_on_sample(SAMPLES / OLDEST_SAMPLE, tmp_path / "dir") as cluster:
        cluster.reset()
        assert describe_configs(cluster, "--broker-defaults") == {"min.insync.replicas": "1"}
