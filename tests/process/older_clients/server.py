"""One node of Klamm or of Apache Kafka, with a listener with SASL and one without."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from tests.deadline import PROCESSES_S, until
from tests.process.older_clients.steps import NO_SASL, PASSWORD, USER
from tests.process.running import ask_page, free_address, free_port
from tests.process.toolchains import JAVA

SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
MECHANISMS = ("PLAIN", *SCRAM)


@dataclass(frozen=True)
class System:
    """The commands `kafka-storage` and `kafka-server-start`."""

    storage: tuple[str, ...]
    start: tuple[str, ...]


KLAMM = System(
    storage=(str(Path(sys.executable).with_name("kafka-storage")),),
    start=(sys.executable, "-m", "klamm.server"),
)
KAFKA = System(storage=(*JAVA, "kafka.tools.StorageTool"), start=(*JAVA, "kafka.Kafka"))


class Server:
    """The node's addresses and files."""

    def __init__(self, directory: Path) -> None:
        self.log = directory / "log"
        self._data = directory / "data"
        self._plain = free_address()
        self._sasl = free_address()
        self._quorum = free_address()
        self._http_port = free_port()

    def address(self, mechanism: str) -> str:
        return self._plain if mechanism == NO_SASL else self._sasl

    def malformed_requests(self) -> float:
        """How many Klamm has refused. It logs them, too, but leaves out repeated warnings."""
        status, metrics = ask_page(f"http://127.0.0.1:{self._http_port}/metrics")
        assert status == 200, self.log.read_text()
        series = r'^broker_connections_refused_total\{reason="(?:malformed|oversize)"\} (\S+)$'
        return sum(float(count) for count in re.findall(series, metrics, re.MULTILINE))

    def properties(self) -> str:
        return f"""process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{self._quorum}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{self._plain},SASL://{self._sasl},CONTROLLER://{self._quorum}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms={",".join(MECHANISMS)}
listener.name.sasl.plain.sasl.jaas.config=\\
  org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}="{PASSWORD}";
listener.name.sasl.scram-sha-256.sasl.jaas.config=\\
  org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.sasl.scram-sha-512.sasl.jaas.config=\\
  org.apache.kafka.common.security.scram.ScramLoginModule required;
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:{USER}
log.dirs={self._data}
auto.create.topics.enable=false
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
group.initial.rebalance.delay.ms=0
klamm.http.port={self._http_port}
"""


@contextmanager
def serving(system: System, directory: Path) -> Iterator[Server]:
    """Run a new node until the block ends. The block begins when its group coordinator answers."""
    server = Server(directory)
    file = directory / "server.properties"
    file.write_text(server.properties())
    users = [f"--add-scram={name}=[name={USER},password={PASSWORD}]" for name in SCRAM]
    formatting = [*system.storage, "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", str(file)]
    subprocess.run([*formatting, *users], check=True, timeout=PROCESSES_S)
    with server.log.open("wb") as log:
        process = subprocess.Popen([*system.start, file], stdout=log, stderr=log)
    try:
        address = server.address(NO_SASL)
        consumer = Consumer(
            {"bootstrap.servers": address, "group.id": "first", "reconnect.backoff.max.ms": 200}
        )
        with closing(consumer):
            until(lambda: _coordinator_responds(consumer), "the group coordinator")
        yield server
    finally:
        process.kill()
        process.wait(PROCESSES_S)


def _coordinator_responds(consumer: Consumer) -> bool:
    """Kafka names a coordinator before it is ready, and librdkafka does not always retry then."""
    try:
        consumer.committed([TopicPartition("any", 0)], PROCESSES_S)
    except KafkaException as error:
        not_ready = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_LOAD_IN_PROGRESS)
        if error.args[0].code() not in not_ready:
            raise
        return False
    return True
