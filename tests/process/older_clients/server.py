"""One node of Klamm or of Apache Kafka, with a listener with SASL and one without."""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from tests.deadline import PROCESSES_S, until
from tests.node_logs import TracebackCheck
from tests.process.older_clients.steps import NO_SASL, PASSWORD, USER
from tests.process.running import ask_page, free_address, free_port
from tests.process.server import Commands, Server

SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
MECHANISMS = ("PLAIN", *SCRAM)


class SaslNode(Server):
    """A configured node, and its addresses."""

    def __init__(self, directory: Path, commands: Commands) -> None:
        super().__init__(directory, "node", commands)
        self.traceback_check = TracebackCheck(directory)
        self._plain = free_address()
        self._sasl = free_address()
        self._quorum = free_address()
        self._http_port = free_port()
        self.configure(self._properties())

    def address(self, mechanism: str) -> str:
        return self._plain if mechanism == NO_SASL else self._sasl

    def malformed_requests(self) -> float:
        """How many Klamm has refused. It logs them, too, but leaves out repeated warnings."""
        status, metrics = ask_page(f"http://127.0.0.1:{self._http_port}/metrics")
        assert status == 200, self.log()
        series = r'^broker_connections_refused_total\{reason="(?:malformed|oversize)"\} (\S+)$'
        return sum(float(count) for count in re.findall(series, metrics, re.MULTILINE))

    def _properties(self) -> str:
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
auto.create.topics.enable=false
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
group.initial.rebalance.delay.ms=0
klamm.http.port={self._http_port}
"""


@contextmanager
def serving(commands: Commands, directory: Path) -> Iterator[SaslNode]:
    """Run a new node until the block ends. The block begins when its group coordinator answers."""
    with SaslNode(directory, commands) as node:
        node.format(*(f"--add-scram={name}=[name={USER},password={PASSWORD}]" for name in SCRAM))
        node.start()
        address = node.address(NO_SASL)
        consumer = Consumer(
            {"bootstrap.servers": address, "group.id": "first", "reconnect.backoff.max.ms": 200}
        )
        with closing(consumer):
            until(lambda: _coordinator_responds(consumer), "the group coordinator")
        yield node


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
