"""Clients with each authentication mechanism, and a node that requires authentication."""

import asyncio
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import aiokafka
import grpc
import kafka
import pytest
from aiokafka.abc import AbstractTokenProvider
from confluent_kafka import Consumer, KafkaError, Message, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)
from kafka.net.sasl.oauth import AbstractTokenProvider as KafkaTokenProvider

from klamm.v1 import admin_pb2
from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command, klamm
from tests.process.secured import MECHANISMS, REAUTHENTICATE_MS, SecuredNode
from tests.process.toolchains import kafka_tool, needs_java

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("security")]

TOPIC = "orders"
ALICES = ("User:alice", "User:CN=alice,O=Klamm\\, Inc")


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredNode]:
    """A node with passwords for alice, and a topic that she may write and read."""
    with SecuredNode(tmp_path_factory.mktemp("secured")) as node:
        node.start()
        node.wait_logged("RUNNING")
        admin = AdminClient(node.confluent("SSL", "admin"))
        admin.create_topics([NewTopic(TOPIC, 1)])[TOPIC].result(PROCESSES_S)
        for name in ("SCRAM_SHA_256", "SCRAM_SHA_512"):
            info = ScramCredentialInfo(ScramMechanism[name], 4_096)
            change = UserScramCredentialUpsertion("alice", info, b"alice-secret")
            admin.alter_user_scram_credentials([change])["alice"].result(PROCESSES_S)
        rules = [acl(name, operation) for name in ALICES for operation in ("READ", "WRITE")]
        rules += [acl(name, "READ", ResourceType.GROUP, "shop") for name in ALICES]
        for one_acl in admin.create_acls(rules).values():
            one_acl.result(PROCESSES_S)
        yield node
        node.stop()
    assert node.traceback_check.new_tracebacks() == []


@pytest.fixture
def node(shared_node: SecuredNode) -> Iterator[SecuredNode]:
    """The shared node. The test fails if the node logs a traceback in the meantime."""
    yield shared_node
    assert shared_node.traceback_check.new_tracebacks() == []


def acl(user: str, operation: str, kind: Any = ResourceType.TOPIC, name: str = TOPIC) -> AclBinding:
    literal = ResourcePatternType.LITERAL
    allow = AclPermissionType.ALLOW
    return AclBinding(kind, name, literal, user, "*", AclOperation[operation], allow)


def sent(producer: Producer, value: str, topic: str = TOPIC) -> str | None:
    """Returns the error; None if the record was acknowledged."""
    told: list[KafkaError | None] = []

    def on_delivery(error: KafkaError | None, _: Message) -> None:
        told.append(error)

    producer.produce(topic, value, on_delivery=on_delivery)
    assert producer.flush(PROCESSES_S) == 0
    return None if told[0] is None else told[0].name()


@pytest.mark.parametrize("mechanism", [*MECHANISMS, "SSL"])
def test_confluent_kafka(node: SecuredNode, mechanism: str) -> None:
    value = f"confluent-{mechanism}"
    assert sent(Producer(node.confluent(mechanism, "alice")), value) is None
    reads = {"group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(node.confluent(mechanism, "alice", **reads))) as consumer:
        consumer.subscribe([TOPIC])
        deadline_s = time.monotonic() + PROCESSES_S
        while time.monotonic() < deadline_s:
            message = consumer.poll(1)
            if message is not None and message.value() == value.encode():
                break
        else:
            raise AssertionError(f"{value} is not read")


class TokenOfAlice(KafkaTokenProvider):
    """A token provider for kafka-python."""

    def __init__(self, node: SecuredNode) -> None:
        super().__init__()
        self._node = node

    def token(self) -> str:
        return self._node.token("alice")[0]


@pytest.mark.smoke
@pytest.mark.parametrize("mechanism", [*MECHANISMS, "SSL"])
def test_kafka_python(node: SecuredNode, mechanism: str) -> None:
    settings: dict[str, Any] = {"ssl_cafile": str(node.authority)}
    if mechanism == "SSL":
        settings |= {"bootstrap_servers": node.mutual, "security_protocol": "SSL"}
        settings["ssl_certfile"] = f"{node.directory}/alice.crt"
        settings["ssl_keyfile"] = f"{node.directory}/alice.key"
    else:
        settings |= {"bootstrap_servers": node.sasl_tls, "security_protocol": "SASL_SSL"}
        settings |= {"sasl_mechanism": mechanism, "sasl_plain_username": "alice"}
        settings["sasl_plain_password"] = "alice-secret"
        if mechanism == "OAUTHBEARER":
            settings["sasl_oauth_token_provider"] = TokenOfAlice(node)
    with closing(kafka.KafkaProducer(**settings)) as producer:
        value = f"kafka-python-{mechanism}".encode()
        producer.send(TOPIC, value).get(PROCESSES_S)
    consumer = kafka.KafkaConsumer(
        TOPIC,
        group_id="shop",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        consumer_timeout_ms=int(PROCESSES_S * 1_000),
        **settings,
    )
    with closing(consumer):
        assert value in (row.value for row in consumer)


class AsyncTokenOfAlice(AbstractTokenProvider):
    """A token provider for aiokafka."""

    def __init__(self, node: SecuredNode) -> None:
        self._node = node

    async def token(self) -> str:
        return self._node.token("alice")[0]


@pytest.mark.parametrize("mechanism", [*MECHANISMS, "SSL"])
async def test_aiokafka(node: SecuredNode, mechanism: str) -> None:
    context = ssl.create_default_context(cafile=str(node.authority))
    settings: dict[str, Any] = {"ssl_context": context}
    if mechanism == "SSL":
        context.load_cert_chain(f"{node.directory}/alice.crt", f"{node.directory}/alice.key")
        settings |= {"bootstrap_servers": node.mutual, "security_protocol": "SSL"}
    else:
        settings |= {"bootstrap_servers": node.sasl_tls, "security_protocol": "SASL_SSL"}
        settings |= {"sasl_mechanism": mechanism, "sasl_plain_username": "alice"}
        settings["sasl_plain_password"] = "alice-secret"
        if mechanism == "OAUTHBEARER":
            settings["sasl_oauth_token_provider"] = AsyncTokenOfAlice(node)
    value = f"aiokafka-{mechanism}".encode()
    async with asyncio.timeout(PROCESSES_S):
        async with aiokafka.AIOKafkaProducer(**settings) as producer:
            await producer.send_and_wait(TOPIC, value)
        reads = {"group_id": "shop", "auto_offset_reset": "earliest", "enable_auto_commit": False}
        async with aiokafka.AIOKafkaConsumer(TOPIC, **reads, **settings) as consumer:
            async for row in consumer:
                if row.value == value:
                    break


def test_clients_re_authenticate(node: SecuredNode) -> None:
    """On the same connection, while records are sent."""
    said: list[str] = []
    keys = {"error_cb": lambda error: said.append(str(error)), "linger.ms": 0}
    producer = Producer(node.confluent("SCRAM-SHA-512", "alice", **keys))
    end_s = time.monotonic() + 2 * REAUTHENTICATE_MS / 1_000
    count = 0
    while time.monotonic() < end_s:
        assert sent(producer, "again") is None
        count += 1
    assert count > 2
    assert said == []


def test_a_removed_acl_applies_at_once(node: SecuredNode) -> None:
    admin = AdminClient(node.confluent("SSL", "admin"))
    rule = acl("User:bob", "WRITE")
    admin.create_acls([rule])[rule].result(PROCESSES_S)
    producer = Producer(node.confluent("PLAIN", "bob"))
    assert sent(producer, "from bob") is None
    which = AclBindingFilter(
        ResourceType.TOPIC,
        TOPIC,
        ResourcePatternType.LITERAL,
        "User:bob",
        None,  # type: ignore[arg-type]  # from any host
        AclOperation.ANY,
        AclPermissionType.ANY,
    )
    assert list(admin.delete_acls([which])[which].result(PROCESSES_S)) == [rule]
    assert sent(producer, "from bob") == "TOPIC_AUTHORIZATION_FAILED"


def test_deleting_a_user_ends_its_connections(node: SecuredNode) -> None:
    admin = AdminClient(node.confluent("SSL", "admin"))
    info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4_096)

    def alter(change: Any) -> None:
        admin.alter_user_scram_credentials([change])["bob"].result(PROCESSES_S)

    alter(UserScramCredentialUpsertion("bob", info, b"bob-secret"))
    bob = AdminClient(node.confluent("SCRAM-SHA-512", "bob"))
    # This opens a connection to the broker itself. The client closes that for bootstrapping.
    assert not bob.list_consumer_groups(request_timeout=PROCESSES_S).result().errors
    alter(UserScramCredentialDeletion("bob", ScramMechanism.SCRAM_SHA_512))
    node.wait_logged("the password of User:bob was deleted")


def test_grpc_calls_with_a_token(node: SecuredNode) -> None:
    there = node.directory
    credentials = grpc.ssl_channel_credentials(
        *((there / name).read_bytes() for name in ("authority.pem", "alice.key", "alice.crt"))
    )
    request = admin_pb2.CreateTopicsRequest(topics=[admin_pb2.NewTopic(name="by-token")])

    def create(token: str) -> grpc.StatusCode:
        try:
            metadata = (("authorization", f"Bearer {token}"),)
            service.CreateTopics(request, timeout=PROCESSES_S, metadata=metadata)
        except grpc.RpcError as error:
            return error.code()
        return grpc.StatusCode.OK

    with grpc.secure_channel(node.quorum, credentials) as channel:
        service = AdminServiceStub(channel)
        assert create(node.token("bob")[0]) is grpc.StatusCode.PERMISSION_DENIED
        assert create("made.up.token") is grpc.StatusCode.UNAUTHENTICATED
        assert create(node.token("admin")[0]) is grpc.StatusCode.OK


def as_admin(node: SecuredNode) -> tuple[str, ...]:
    """Options for Kafka's tools."""
    config = node.directory / "admin.properties"
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    config.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
        f'sasl.jaas.config={module} required username="admin" password="admin-secret";\n'
    )
    return "--bootstrap-server", node.sasl, "--command-config", str(config)


def test_commands(node: SecuredNode) -> None:
    where = as_admin(node)
    password = "SCRAM-SHA-256=[password=dave-secret]"
    kafka_command("kafka-configs", *where, "--alter", "--user", "dave", "--add-config", password)
    topics = ("--topic", "dave", "--resource-pattern-type", "prefixed")
    rule = ("--allow-principal", "User:dave", *topics)
    kafka_command("kafka-acls", *where, "--add", *rule, "--producer")
    producer = Producer(node.confluent("SCRAM-SHA-256", "dave"))
    assert sent(producer, "from dave", "daves") is None
    kafka_command("kafka-acls", *where, "--remove", "--force", *rule, "--operation", "Write")
    config = Path(where[-1])
    as_dave = config.read_text().replace("admin-secret", "dave-secret").replace("admin", "dave")
    (node.directory / "dave.properties").write_text(
        as_dave.replace("=PLAIN", "=SCRAM-SHA-256").replace("plain.Plain", "scram.Scram")
    )
    by_dave = (*where[:-1], str(node.directory / "dave.properties"))
    status, _, why = klamm("produce", "daves", *by_dave, typed="apples\n")
    # Already the producer id is refused to users who may write to no topic.
    assert (status, "0 acknowledged" in why) == (1, True), why
    assert "AUTHORIZATION_FAILED" in why
    kafka_command("kafka-acls", *where, "--remove", "--force", *topics)
    config.write_text(config.read_text().replace("admin-secret", "wrong"))
    for command in (("topics", "list"), ("reassign", "--list")):
        status, _, why = klamm(*command, *where)
        assert (status, "admin could not log in" in why) == (1, True), why
    assert sent(producer, "from dave", "daves") == "TOPIC_AUTHORIZATION_FAILED"


@pytest.mark.system
@needs_java
def test_kafkas_own_tools(node: SecuredNode) -> None:
    where = as_admin(node)

    def tool(name: str, *words: str) -> str:
        return kafka_tool(name, *where, *words)

    rule = ["--allow-principal", "User:carol", "--topic", "carols", "--producer"]
    assert "operation=CREATE, permissionType=ALLOW" in tool("AclCommand", "--add", *rule)
    users = ["--entity-type", "users", "--entity-name", "carol"]
    password = "SCRAM-SHA-512=[iterations=4096,password=carol-secret]"
    tool("ConfigCommand", "--alter", "--add-config", password, *users)
    producer = Producer(node.confluent("SCRAM-SHA-512", "carol"))
    assert sent(producer, "from carol", "carols") is None
    tool("AclCommand", "--remove", "--force", *rule)
    assert sent(producer, "from carol", "carols") == "TOPIC_AUTHORIZATION_FAILED"


def test_renewed_certificates_are_used(node: SecuredNode) -> None:
    host, port = node.mutual.split(":")

    def serial() -> int:
        context = ssl.create_default_context(cafile=str(node.authority))
        context.load_cert_chain(f"{node.directory}/alice.crt", f"{node.directory}/alice.key")
        import socket

        with (
            socket.create_connection((host, int(port)), PROCESSES_S) as plain,
            context.wrap_socket(plain, server_hostname=host) as secured,
        ):
            found = secured.getpeercert()
            assert found is not None
            return int(str(found["serialNumber"]), 16)

    before = serial()
    node.certify("broker", "CN=broker,O=Klamm\\, Inc")
    until(lambda: serial() != before, "the new certificate")


def test_only_the_owner_can_read_the_data(node: SecuredNode) -> None:
    """The metadata log has credentials, and the other logs have records."""
    found = [*node.data.rglob("*")]
    assert found
    assert [str(path) for path in found if path.stat().st_mode & 0o077] == []


def test_only_the_owner_can_read_what_the_tools_write(tmp_path: Path) -> None:
    settings = tmp_path / "settings"
    settings.write_text(
        "process.roles=controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n"
        f"log.dirs={tmp_path}/data\n"
    )
    user = ("--add-scram", "SCRAM-SHA-512=[name=keeper,password=secret]")
    tool = Path(sys.executable).with_name("kafka-storage")
    subprocess.run([tool, "format", "-t", "shop", "-c", settings, *user], check=True, umask=0o022)
    config = {"ssl.keystore.password": "keeper"}
    with Cluster(directory=tmp_path / "cluster", controllers=1, brokers=1, config=config):
        pass
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    secrets = [path for path in files if b"keeper" in path.read_bytes()]
    assert {"meta.properties", "server.properties"} <= {path.name for path in secrets}
    assert [path for path in secrets if path.stat().st_mode & 0o077] == []
