"""A single container is a whole cluster: with `docker run` without variables, and with
Testcontainers.

Skipped if there is no Docker engine.
"""

import tomllib
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from confluent_kafka import Consumer, Producer
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12

from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S, until
from tests.docker.engine import ROOT, docker, reserving, wait_until_healthy

NAME = "klamm-one"
KAFKA = 9092
BROKER = 9093
CONTROLLER = 9094
OF_MODULES = {
    "KAFKA_LISTENERS": f"PLAINTEXT://:{KAFKA},BROKER://:{BROKER}",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "KAFKA_INTER_BROKER_LISTENER_NAME": "BROKER",
    "KAFKA_BROKER_ID": "1",
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
    "KAFKA_LOG_FLUSH_INTERVAL_MESSAGES": str(2**63 - 1),
    "KAFKA_CREATE_TOPICS": "orders:6:1",
}
"""The variables of Testcontainers' modules. All modules start a container that waits for a script,
and put the script there when they know the port on the host."""

KRAFT = {
    "CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw",
    "KAFKA_NODE_ID": "1",
    "KAFKA_PROCESS_ROLES": "broker,controller",
    "KAFKA_LISTENERS": f"PLAINTEXT://:{KAFKA},BROKER://:{BROKER},CONTROLLER://:{CONTROLLER}",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": (
        "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"
    ),
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_CONTROLLER_QUORUM_VOTERS": f"1@localhost:{CONTROLLER}",
}

CONFIGURE = "/etc/confluent/docker/configure"
FORMAT = f"""
. /etc/confluent/docker/bash-config
sed -i /ZOOKEEPER/d {CONFIGURE}
echo 'kafka-storage format --ignore-formatted -t "$(kafka-storage random-uuid)" \
  -c /etc/kafka/kafka.properties' >> {CONFIGURE}
{CONFIGURE}
/etc/confluent/docker/launch
"""
ZOOKEEPER = f"""
echo clientPort=2181 > zookeeper.properties
echo dataDir=/var/lib/zookeeper/data >> zookeeper.properties
zookeeper-server-start zookeeper.properties &
export KAFKA_ZOOKEEPER_CONNECT=localhost:2181
{CONFIGURE}
/etc/confluent/docker/launch
"""

pytestmark = pytest.mark.docker


@pytest.fixture(autouse=True)
def removed(container_logs: None) -> Iterator[None]:
    with reserving(NAME):
        yield


def test_one_container_is_a_cluster() -> None:
    docker("run", "-d", "--name", NAME, "-p", f"{KAFKA}:{KAFKA}", "klamm")
    until(lambda: "Transitioning from RECOVERY to RUNNING" in docker("logs", NAME), "it to serve")
    producer = Producer({"bootstrap.servers": "localhost:9092"})
    producer.produce("orders", "one")
    assert producer.flush(30) == 0
    consumer = Consumer(
        {"bootstrap.servers": "localhost:9092", "group.id": "g", "auto.offset.reset": "earliest"}
    )
    consumer.subscribe(["orders"])
    assert [message.value() for message in consumer.consume(1, 30)] == [b"one"]
    consumer.close()
    docker("stop", "-t", "30", NAME)
    assert docker("inspect", "-f", "{{.State.ExitCode}}", NAME).strip() == "0"


@pytest.mark.other_images
@pytest.mark.parametrize(
    ("path", "script", "variables", "ready"),
    [
        ("/tmp/start.sh", "/etc/kafka/docker/run", KRAFT, "Transitioning from RECOVERY to RUNNING"),
        ("/tmp/start.sh", "/etc/confluent/docker/run", KRAFT, "from RECOVERY to RUNNING"),
        ("/opt/kafka/start.sh", "exec /etc/kafka/docker/run", KRAFT, "Kafka Server started"),
        ("/home/appuser/start.sh", FORMAT, KRAFT, "Kafka Server started"),
        ("/home/appuser/start.sh", ZOOKEEPER, {}, "[KafkaServer id=1] started"),
    ],
    ids=["apache", "confluent", "apache, Rust", "confluent, Go and Python", "zookeeper"],
)
def test_the_modules_of_testcontainers(
    path: str, script: str, variables: dict[str, str], ready: str
) -> None:
    given = [f"-e{key}={value}" for key, value in {**OF_MODULES, **variables}.items()]
    wait = f"while [ ! -f {path} ]; do sleep 0.1; done; bash {path}"
    docker("run", "-d", "--name", NAME, "--entrypoint=sh", *given, "klamm", "-c", wait)
    advertised = f"PLAINTEXT://localhost:{KAFKA},BROKER://localhost:{BROKER}"
    text = f"#!/bin/bash\nexport KAFKA_ADVERTISED_LISTENERS={advertised}\n{script}\n"
    # As the image's own user, and whole at once.
    docker("exec", NAME, "sh", "-c", 'echo "$1" > /tmp/new; mv /tmp/new "$2"', "sh", text, path)
    until(lambda: ready in docker("logs", NAME), "it to serve")
    tool = ("/opt/kafka/bin/kafka-topics.sh", "--bootstrap-server", f"localhost:{KAFKA}")
    assert "PartitionCount: 6" in docker("exec", NAME, *tool, "--describe", "--topic", "orders")


JAAS = """KafkaServer {
  org.apache.kafka.common.security.plain.PlainLoginModule required
  username="admin" password="admin-secret" user_admin="admin-secret";
};
"""


@pytest.mark.other_images
def test_variables_of_apaches_scripts(tmp_path: Path) -> None:
    """Files with TLS stores, passwords and users, and the controllers of a dynamic quorum."""
    issued = Authority.new("test").issue("CN=broker", ["broker"])
    key = serialization.load_pem_private_key(issued.key, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    form = serialization.BestAvailableEncryption(b"secret")
    certificate = x509.load_pem_x509_certificate(issued.certificate)
    store = pkcs12.serialize_key_and_certificates(None, key, certificate, None, form)
    tmp_path.chmod(0o755)
    (tmp_path / "store").write_bytes(store)
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "jaas.conf").write_text(JAAS)
    variables = {
        **KRAFT,
        "KAFKA_LISTENERS": f"SASL_SSL://:{KAFKA},CONTROLLER://:{CONTROLLER}",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "",
        "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": f"broker:{CONTROLLER}",
        "STORAGE_FORMAT_ARGS": (
            f"--initial-controllers 1@broker:{CONTROLLER}:1kAEUiavFNA51a9ULJXkYg"
        ),
        "KAFKA_SSL_KEYSTORE_FILENAME": "store",
        "KAFKA_SSL_KEYSTORE_CREDENTIALS": "password",
        "KAFKA_SSL_KEY_CREDENTIALS": "password",
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN",
        "KAFKA_OPTS": "-Xmx1g -Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf",
    }
    given = [f"-e{name}={value}" for name, value in variables.items()]
    mount = f"-v{tmp_path}:/etc/kafka/secrets"
    docker("run", "-d", "--name", NAME, "--hostname=broker", mount, *given, "klamm")
    until(lambda: "Kafka Server started" in docker("logs", NAME), "it to serve")


@pytest.mark.other_images
def test_kafkas_own_way_to_start_a_node() -> None:
    """With an id of its own for the cluster."""
    file = "/opt/kafka/config/server.properties"
    script = f"""
    kafka-storage.sh format --standalone -t $(kafka-storage.sh random-uuid) -c {file} &&
    exec kafka-server-start.sh {file} --override num.partitions=3
    """
    docker("run", "-d", "--name", NAME, "klamm", "sh", "-c", script)
    wait_until_healthy(NAME)


@pytest.mark.other_images
@pytest.mark.parametrize(
    ("option", "said"),
    [("--standalone", "became leader"), ("--no-initial-controllers", 'voters=""')],
)
def test_storage_format_args_choose_the_first_voters(option: str, said: str) -> None:
    variables = {
        "KAFKA_PROCESS_ROLES": "controller",
        "KAFKA_NODE_ID": "1",
        "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "localhost:1",
        "STORAGE_FORMAT_ARGS": option,
    }
    docker(
        "run", "-d", "--name", NAME, *(f"-e{n}={value}" for n, value in variables.items()), "klamm"
    )
    until(lambda: said in docker("logs", NAME), "its role")


@pytest.mark.parametrize("processes", [1, 3])
def test_a_container_that_is_stopped_during_its_start_ends_in_order(processes: int) -> None:
    """Before it has started its nodes, and before these have set their handlers."""
    docker("run", "-d", "--name", NAME, "klamm")
    until(lambda: docker("top", NAME).count("python") >= processes, "its processes")
    docker("stop", "-t", "30", NAME)
    assert docker("inspect", "-f", "{{.State.ExitCode}}", NAME).strip() == "0"


@pytest.mark.other_images
def test_kafkas_commands_are_where_other_images_have_them() -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    paths = [
        f"{directory}/{name}{suffix}"
        for name in scripts
        if name.startswith("kafka-")
        for directory in ("/usr/bin", "/bin", "/opt/kafka/bin", "/opt/bitnami/kafka/bin")
        for suffix in ("", ".sh")
    ]
    missing = 'for path; do [ -x "$path" ] || echo "$path"; done'
    assert docker("run", "--name", NAME, "klamm", "sh", "-c", missing, "sh", *paths) == ""


def test_a_container_for_kafkas_commands_alone_is_healthy() -> None:
    docker(
        "run", "-d", "--name", NAME, "--health-interval=0.2s", "klamm", "tail", "-f", "/dev/null"
    )
    wait_until_healthy(NAME)


def test_one_container_with_several_nodes() -> None:
    ports = [word for port in (9092, 9094, 9096, 9099) for word in ("-p", f"{port}:{port}")]
    variables = (
        "-eKLAMM_BROKERS=3",
        "-eKLAMM_HTTP_TOKEN=secret",
        "-eKAFKA_CREATE_TOPICS=orders:6:3",
    )
    docker("run", "-d", "--name", NAME, *ports, *variables, "klamm")
    until(lambda: "console, HTTP API" in docker("logs", NAME), "the cluster to be up")
    assert httpx.get("http://localhost:9099/api/nodes", timeout=DEADLINE_S).status_code == 401
    with httpx.Client(
        base_url="http://localhost:9099/api",
        headers={"authorization": "Bearer secret"},
        timeout=DEADLINE_S,
    ) as api:
        producer = Producer({"bootstrap.servers": "localhost:9092"})
        producer.produce("orders", "one")
        assert producer.flush(30) == 0
        leader = api.get("/topics/orders").json()[0]["leader"]
        assert api.post(f"/nodes/{leader}/kill").json()["state"] == "down"
        producer.produce("orders", "two")
        assert producer.flush(30) == 0, "another broker leads"
        api.post(f"/nodes/{leader}/start").raise_for_status()
        api.post("/nodes/broker-1/kill").raise_for_status()
        docker("exec", NAME, "python", "-S", "/opt/klamm/share/healthcheck.py")
    docker("stop", "-t", "30", NAME)
    assert docker("inspect", "-f", "{{.State.ExitCode}}", NAME).strip() == "0"
