"""Share groups with librdkafka's share consumer: a broker is killed, and poison goes to the dead
letters."""

import time
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from klamm_tools.testing import Cluster, SharedRecord
from tests.deadline import PROCESSES_S
from tests.process import share_scenario
from tests.process.share_scenario import take

pytestmark = pytest.mark.process

GROUP = "workers"
TOPIC = "jobs"
COUNT = 60


def member(kafka: Cluster, client_id: str = "worker") -> ShareConsumer:
    consumer = ShareConsumer(
        {
            "bootstrap.servers": kafka.bootstrap_servers,
            "group.id": GROUP,
            "client.id": client_id,
            "share.acknowledgement.mode": "explicit",
        }
    )
    consumer.subscribe([TOPIC])
    return consumer


def test_each_record_is_accepted_once_although_a_broker_is_killed(
    kafka: Cluster, cleanup: ExitStack
) -> None:
    kafka.create_topic(TOPIC, partitions=2)
    kafka.configure_group(
        GROUP, share_auto_offset_reset="earliest", share_record_lock_duration_ms=1_000
    )
    for number in range(COUNT):
        kafka.produce(TOPIC, str(number))
    members = [cleanup.enter_context(closing(member(kafka))) for _ in range(2)]
    accepted: set[bytes] = set()
    unknown: set[bytes] = set()
    """The response was lost, or an error: they may come again."""
    deadline_s = time.monotonic() + PROCESSES_S
    is_killed = False
    while len(accepted | unknown) < COUNT:
        assert time.monotonic() < deadline_s, f"{len(accepted)} of {COUNT} records are accepted"
        for consumer in members:
            records = [record for record in consumer.poll(0.2) if record.error() is None]
            for record in records:
                assert record.value() not in accepted, f"{record.value()!r} came again"
                consumer.acknowledge(record, AcknowledgeType.ACCEPT)
            if records and not is_killed:
                kafka.kill(kafka.leader(TOPIC, records[0].partition() or 0))
                is_killed = True
            outcome = consumer.commit_sync(5.0) if records else {}
            failed = {place.partition for place, error in outcome.items() if error is not None}
            for record in records:
                (unknown if record.partition() in failed else accepted).add(record.value() or b"")


@pytest.mark.smoke
def test_librdkafka_sees_what_it_sees_in_kafka(kafka: Cluster) -> None:
    assert list(share_scenario.run(kafka.bootstrap_servers)) == share_scenario.IN_KAFKA


def test_who_has_which_record(kafka: Cluster) -> None:
    kafka.create_topic(TOPIC)
    kafka.configure_group(GROUP, share_auto_offset_reset="earliest")
    kafka.produce(TOPIC, "one", "two")
    with closing(member(kafka, "slow")) as slow:
        with closing(member(kafka, "other")) as other:
            first = take(slow)
            assert [record.value() for record in first] == [b"one", b"two"]
            assert kafka.share_group(GROUP) == [
                SharedRecord(
                    topic=TOPIC,
                    partition=0,
                    offset=offset,
                    state="acquired",
                    deliveries=1,
                    client_id="slow",
                )
                for offset in range(2)
            ]
            kafka.advance(seconds=30, clients=True)
            assert [record.delivery_count() for record in take(other)] == [2, 2]
            assert {record.client_id for record in kafka.share_group(GROUP)} == {"other"}
        kafka.until(
            lambda: (
                [(record.state, record.deliveries) for record in kafka.share_group(GROUP)]
                == [("available", 2)] * 2
            ),
            "both are free again",
        )
