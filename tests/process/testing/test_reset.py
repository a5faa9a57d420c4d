"""`Cluster.reset` removes everything that tests have left, while the nodes run."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import (
    OFFSET_INVALID,
    Consumer,
    ConsumerGroupTopicPartitions,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient

from broker.replica.disk.strays import ASSIGNMENTS_SUFFIX
from klamm.config.security import PLAIN_TEXT
from klamm.metadata import backup
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from klamm.storage.files import SystemFiles
from klamm_tools.admin_client import groups, transactions
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.local_cluster.processes.credentials import client_security_in
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command, klamm

pytestmark = pytest.mark.process

RESETS = 25

PROTOCOLS = ("classic", "consumer")


@pytest.fixture
def small(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A small cluster in `tmp_path / "dir"`."""
    secure = getattr(request, "param", False)
    with Cluster(controllers=1, brokers=1, secure=secure, directory=tmp_path / "dir") as cluster:
        yield cluster


def test_initial_topics_exist_again_without_records() -> None:
    with Cluster(brokers=3, topics="orders:6:3,events:1:1:compact") as cluster:
        for _ in range(2):
            sizes = {
                topic.name: (len(topic.partitions), len(topic.partitions[0].replicas))
                for topic in cluster.topics()
            }
            assert sizes == {"orders": (6, 3), "events": (1, 1)}
            (orders,) = [topic for topic in cluster.topics() if topic.name == "orders"]
            assert sorted(each.replicas[0] for each in orders.partitions) == [1, 1, 2, 2, 3, 3]
            assert cluster.records("orders") == []
            cluster.produce("orders", "one")
            cluster.delete_topics("events")
            with cluster.killed("broker-1"):
                pass
            assert "events" not in {topic.name for topic in cluster.topics()}, "it stays deleted"
            cluster.reset()


def metadata(directory: Path, to: Path) -> MetadataImage:
    """The metadata of a cluster, without what only grows."""
    status, _, said = klamm("metadata", "backup", str(to), "--force", "--dir", str(directory))
    assert status == 0, said
    image = backup.read(SystemFiles(), to).image
    return replace(
        image, assignment_counts=(), provenance=MetadataImage().provenance, next_producer_id=0
    )


@pytest.mark.parametrize("small", [True], indirect=True, ids=["secure"])
def test_no_change_of_the_metadata_is_left(small: Cluster, tmp_path: Path) -> None:
    before = metadata(tmp_path / "dir", tmp_path / "backup")
    config = str(tmp_path / "dir" / "client.properties")
    where = ("--bootstrap-server", small.bootstrap_servers, "--command-config", config)
    for words in (
        ("--user", "alice", "--add-config", "SCRAM-SHA-512=[password=secret]"),
        ("--user", "alice", "--add-config", "producer_byte_rate=1000"),
        ("--group", "billing", "--add-config", "consumer.session.timeout.ms=1000"),
    ):
        kafka_command("kafka-configs", *where, "--alter", *words)
    kafka_command("kafka-acls", *where, "--add", "--allow-principal", "User:alice", "--cluster")
    configs = [
        AlterableConfig(name="min.insync.replicas", value="2"),
        AlterableConfig(name="log.retention.ms", value="1000"),
    ]
    brokers = AlterConfigsResource(resource_type=ResourceType.BROKER, configs=configs)
    request = IncrementalAlterConfigsRequest(resources=[brokers])
    security = client_security_in(tmp_path / "dir")
    answer = KafkaClient.run(
        small.bootstrap_servers,
        PROCESSES_S,
        security,
        lambda links: links.any(request),
    )
    assert [response.error_code for response in answer.responses] == [0]
    small.create_topic("orders", retention_ms=1000)
    changed = metadata(tmp_path / "dir", tmp_path / "backup")
    assert all((changed.scram, changed.acls, changed.quotas))
    assert {kind.name for kind, _ in changed.configs} == {"TOPIC", "BROKER", "GROUP"}
    small.reset()
    assert metadata(tmp_path / "dir", tmp_path / "backup") == before
    small.produce("orders", "three apples")  # The administrator still may.


def test_many_resets_leave_nothing(small: Cluster, tmp_path: Path) -> None:
    """No logs, open files or groups."""
    admin = AdminClient({**small.client_settings})
    pid = cluster_file.read(tmp_path / "dir").nodes[-1].pid
    data = tmp_path / "dir" / "broker-1" / "data"

    def use_and_reset() -> None:
        small.create_topic("orders", partitions=2)
        offsets = [TopicPartition("orders", 0, 7)]
        commit = [ConsumerGroupTopicPartitions("billing", offsets)]
        for altered in admin.alter_consumer_group_offsets(commit).values():
            altered.result(PROCESSES_S)
        small.reset()

    def left() -> tuple[list[str], int]:
        names = (
            path.suffix if path.suffix == ASSIGNMENTS_SUFFIX else path.name
            for path in data.iterdir()
        )
        return sorted(names), len(os.listdir(f"/proc/{pid}/fd"))

    use_and_reset()
    small.until(lambda: not any("orders" in name for name in left()[0]), "the logs to be deleted")
    names, files = left()
    for _ in range(RESETS):
        use_and_reset()
    small.until(
        lambda: left()[0] == names and left()[1] <= files, f"{left()} to become {names, files}"
    )
    listed = KafkaClient.run(small.bootstrap_servers, PROCESSES_S, PLAIN_TEXT, groups.list_groups)
    assert listed == []


def test_groups_with_members_and_open_transactions_are_removed(
    kafka: Cluster, cleanup: ExitStack
) -> None:
    kafka.create_topic("orders", partitions=3, replicas=1)
    kafka.produce("orders", "an apple", "a plum", "a pear")
    members = [
        Consumer(
            {
                **kafka.client_settings,
                "group.id": f"of {protocol}",
                "group.protocol": protocol,
                "auto.offset.reset": "earliest",
            }
        )
        for protocol in PROTOCOLS
    ]
    for member in members:
        cleanup.callback(member.close)
        member.subscribe(["orders"])
        assert len(member.consume(3, PROCESSES_S)) == 3
        member.commit(asynchronous=False)
    open_, ending = (Producer({**kafka.client_settings, "transactional.id": name}) for name in "ab")
    for producer in (open_, ending):
        producer.init_transactions(PROCESSES_S)
        producer.begin_transaction()
        for partition in range(3):
            producer.produce("orders", "a cherry", partition=partition)
        producer.flush()

    def listed() -> list[transactions.TransactionListing]:
        return KafkaClient.run(
            kafka.bootstrap_servers, PROCESSES_S, PLAIN_TEXT, transactions.list_transactions
        )

    coordinators = {f"broker-{row.coordinator}" for row in listed()}
    # Its partition cannot get the marker, so the transaction cannot be completed.
    kafka.kill(next(name for name in kafka.brokers if name not in coordinators))
    ending.commit_transaction(PROCESSES_S)
    states = {("a", "Ongoing"), ("b", "PrepareCommit")}
    kafka.until(  # A broker may not know yet that the other one is dead.
        lambda: {(row.transactional_id, row.state) for row in listed()} == states,
        "a transaction that cannot be completed",
    )
    kafka.reset()
    assert listed() == []
    for protocol, member in zip(PROTOCOLS, members, strict=True):
        with closing(Consumer({**kafka.client_settings, "group.id": f"of {protocol}"})) as admin:
            (place,) = admin.committed([TopicPartition("orders", 0)], PROCESSES_S)
            assert place.offset == OFFSET_INVALID
        member.close()
    kafka.create_topic("bills")  # The producers may create "orders" again.
    with_old_name = Producer({**kafka.client_settings, "transactional.id": "b"})
    with_old_name.init_transactions(PROCESSES_S)
    with_old_name.begin_transaction()
    with_old_name.produce("bills", "two pears")
    with_old_name.commit_transaction(PROCESSES_S)
    assert kafka.records("bills") == ["two pears"]
