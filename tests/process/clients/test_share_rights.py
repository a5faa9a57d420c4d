"""Share groups need only the permissions that docs/how-to/share-a-queue.md names."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from confluent_kafka.cimpl import NewTopic

from klamm.config.security import PLAIN_TEXT
from klamm_tools.admin_client import share_groups
from klamm_tools.admin_client.kafka_client import KafkaClient
from tests.deadline import PROCESSES_S, until
from tests.process import share_scenario
from tests.process.running import free_address
from tests.process.server import Server

pytestmark = pytest.mark.process

BROKERS = "User:broker"
NOBODY = "User:nobody"

# Clients are anonymous. So are nodes at the controller, which share groups do not concern.
PROPERTIES = """process.roles={roles}
node.id={node}
cluster.id=rights
controller.quorum.voters=1@{quorum}
controller.listener.names=CONTROLLER
listeners={listeners}
listener.security.protocol.map=CLIENTS:PLAINTEXT,BROKERS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=BROKERS
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.jaas.config=x.PlainLoginModule required username="broker" password="b" user_broker="b";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
super.users=User:ANONYMOUS
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
default.replication.factor=1
group.share.min.record.lock.duration.ms=1000
group.share.min.heartbeat.interval.ms=200
group.share.heartbeat.interval.ms=200
errors.deadletterqueue.auto.create.topics.enable=true
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("rights")


@pytest.fixture(scope="module")
def servers(directory: Path) -> Iterator[str]:
    """The address of two brokers whose principal has only CLUSTER_ACTION."""
    quorum = free_address()
    with Server(directory, "1") as first, Server(directory, "2") as second:
        for node, roles, server in ((1, "broker,controller", first), (2, "broker", second)):
            address = free_address()
            listeners = f"CLIENTS://{address},BROKERS://{free_address()}"
            if "controller" in roles:
                listeners += f",CONTROLLER://{quorum}"
            server.configure(
                PROPERTIES.format(roles=roles, node=node, quorum=quorum, listeners=listeners)
            )
            server.start()
        first.wait_logged("RUNNING")
        second.wait_logged("RUNNING")
        admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
        until(lambda: len(admin.list_topics(timeout=PROCESSES_S).brokers) == 2, "both brokers")
        allow(address, BROKERS, AclOperation.CLUSTER_ACTION, "kafka-cluster", ResourceType.BROKER)
        for kind in (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID):
            allow(address, NOBODY, AclOperation.ALL, "*", kind)  # So that no resource is open.
        yield address


def allow(
    servers: str,
    principal: str,
    operation: AclOperation,
    name: str,
    kind: ResourceType = ResourceType.TOPIC,
) -> None:
    """Add an ACL. A name that ends with a hyphen is a prefix."""
    pattern = ResourcePatternType.PREFIXED if name.endswith("-") else ResourcePatternType.LITERAL
    acl = AclBinding(kind, name, pattern, principal, "*", operation, AclPermissionType.ALLOW)
    admin = AdminClient({"bootstrap.servers": servers})
    admin.create_acls([acl])[acl].result(PROCESSES_S)


def test_the_whole_scenario_needs_only_write_on_the_dead_letter_topic(servers: str) -> None:
    allow(servers, BROKERS, AclOperation.WRITE, "dlq.jobs-")
    assert list(share_scenario.run(servers)) == share_scenario.IN_KAFKA


def test_cluster_action_allows_neither_dead_letters_nor_lag(servers: str, directory: Path) -> None:
    settings = {"bootstrap.servers": servers}
    admin = AdminClient({**settings})
    share_scenario.configure(admin, "tasks", lock_ms=60_000)
    topic = NewTopic("tasks", 2, replica_assignment=[[1], [2]])
    admin.create_topics([topic])["tasks"].result(PROCESSES_S)
    producer = Producer({**settings})
    explicit = {**settings, "group.id": "tasks", "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(explicit) as member:
        member.subscribe(["tasks"])
        for partition, missing in enumerate((AclOperation.CREATE, AclOperation.WRITE)):
            producer.produce("tasks", "bad", partition=partition)
            producer.flush(PROCESSES_S)
            (record,) = share_scenario.take(member)
            member.acknowledge(record, AcknowledgeType.REJECT)
            member.commit_sync(PROCESSES_S)
            wait_for_log(directory, f"add an ACL that allows {missing.name} on topic dlq.tasks")
            allow(servers, BROKERS, missing, "dlq.tasks")
            until(lambda: "dlq.tasks" in admin.list_topics(timeout=PROCESSES_S).topics, "the topic")

    def lags() -> set[int | None]:
        starts = KafkaClient.run(
            servers, PROCESSES_S, PLAIN_TEXT, lambda client: share_groups.offsets(client, "tasks")
        )
        return {start.lag for start in starts.values() if start is not None}

    until(lambda: lags() == {0, None}, "the lag of only the coordinator's own partition")
    allow(servers, BROKERS, AclOperation.DESCRIBE, "tasks")
    until(lambda: lags() == {0}, "the lag of both partitions")


def wait_for_log(directory: Path, text: str) -> None:
    logs = list(directory.glob("*.log"))
    until(lambda: any(text in log.read_text() for log in logs), f"{text!r} in a node's log")
