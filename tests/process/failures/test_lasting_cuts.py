"""Writes and changes of the metadata go on while links stay cut, wherever they would in Kafka.

The other cases are in "Trade-offs" in docs/explanation/failover.md.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

import pytest
from confluent_kafka import KafkaError, Message, Producer

from klamm.common.errors import KlammError
from klamm_tools.testing import Cluster
from tests.deadline import until

pytestmark = pytest.mark.process

OLD_TOPIC = "old"
PARTITIONS = 6
ATTEMPT_MS = 3_000
"""How long a producer tries. The next one may get its metadata from another broker."""


@dataclass(frozen=True)
class Cut:
    node: str
    others: str
    """Both name roles: `active`, `standby`, `standby2`, `broker`, `broker2`, `broker3`."""
    fences_broker: bool = False
    old_topic_goes_on: bool = True
    new_topic_goes_on: bool = True

    def __str__(self) -> str:
        return f"{self.node} from {self.others}"


CUTS = (
    Cut("standby", "active"),
    Cut("standby", "active standby2"),
    Cut("active", "standby broker", fences_broker=True),
    Cut("standby", "broker broker2 broker3"),
    Cut("active", "standby standby2"),
    Cut("active", "broker", fences_broker=True),
    Cut("broker", "standby standby2"),
    Cut("broker", "active standby standby2", fences_broker=True),
    Cut("broker", "broker2 broker3", old_topic_goes_on=False),
    Cut("active", "broker broker2 broker3", new_topic_goes_on=False),
)


@pytest.fixture
def kafka() -> Iterator[Cluster]:
    config = {"auto.create.topics.enable": "false"}
    with Cluster(controllers=3, brokers=3, config=config) as started:
        started.create_topic(OLD_TOPIC, partitions=PARTITIONS, min_insync_replicas=2)
        yield started
        assert not [node for node in started.nodes if "Traceback" in started.log(node)]


@pytest.mark.parametrize("cut", CUTS, ids=str)
def test_the_cluster_goes_on_while_links_are_cut(kafka: Cluster, cut: Cut) -> None:
    kafka.until(kafka.in_sync, "full ISRs")
    active = kafka.active_controller()
    standbys = [name for name in kafka.controllers if name != active]
    roles = ("active", "standby", "standby2", "broker", "broker2", "broker3")
    names = dict(zip(roles, (active, *standbys, *kafka.brokers), strict=True))
    with kafka.cut(names[cut.node], *(names[role] for role in cut.others.split())):
        if cut.fences_broker:
            until(lambda: not kafka.in_sync() or kafka.active_controller() != active, "fencing")
        if cut.new_topic_goes_on:
            topic = str(cut).replace(" ", "-")
            until(lambda: has_created(kafka, topic), f"the topic {topic}")
            write_to_all_partitions(kafka, topic)
        if cut.old_topic_goes_on:
            write_to_all_partitions(kafka, OLD_TOPIC)


def has_created(kafka: Cluster, topic: str) -> bool:
    """Try to create a topic. An attempt at a leader that is cut off may end without a result."""
    with suppress(KlammError):
        kafka.create_topic(topic, partitions=PARTITIONS, replicas=2, min_insync_replicas=1)
    return bool(kafka.topics(topic))


def write_to_all_partitions(kafka: Cluster, topic: str) -> None:
    """Wait until each partition has taken a record with acks=all."""
    missing = set(range(PARTITIONS))

    def on_delivery(error: KafkaError | None, message: Message) -> None:
        if error is None:
            missing.discard(message.partition())

    def attempt() -> bool:
        settings = {"message.timeout.ms": ATTEMPT_MS, "acks": "all", "log_level": 0}
        producer = Producer(kafka.client_settings | settings)
        for partition in sorted(missing):
            producer.produce(topic, b"x", partition=partition, on_delivery=on_delivery)
        producer.flush()
        return not missing

    until(attempt, f"records in all partitions of {topic}")
