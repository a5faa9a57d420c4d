"""Consumer groups of real clients, while their coordinators are killed."""

import asyncio
from contextlib import ExitStack, closing

import aiokafka
import kafka
import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.kill_scenarios import (
    GROUP_PARTITIONS,
    GROUP_RECORDS,
    consumer,
    kill_coordinators,
    produce,
)
from tests.process.running import Running

pytestmark = [pytest.mark.process, pytest.mark.kills]


PROTOCOLS = pytest.mark.parametrize(
    "protocols",
    [("classic", "classic"), ("consumer", "consumer"), ("classic", "consumer")],
    ids="-".join,
)
"""The protocols of the two members: both classic, both of KIP-848, or one of each."""


@pytest.mark.smoke
@PROTOCOLS
def test_two_consumers_share_a_topic(
    cluster: Running, cleanup: ExitStack, protocols: tuple[str, ...]
) -> None:
    topic = f"shared-{'-'.join(protocols)}"
    produce(cluster, topic)
    members = [
        cleanup.enter_context(closing(consumer(cluster, topic, topic, protocol)))
        for protocol in protocols
    ]
    values: list[bytes] = []

    def shared() -> bool:
        for member in members:
            messages = member.consume(GROUP_RECORDS, 0.05)
            values.extend(message.value() or b"" for message in messages if not message.error())
        return (
            sorted(len(member.assignment()) for member in members) == [2, 2]
            and len(set(values)) == GROUP_RECORDS
        )

    until(shared, "each consumer to have half, and all records to be read")
    owned = [part.partition for member in members for part in member.assignment()]
    assert sorted(owned) == list(range(GROUP_PARTITIONS))


def test_kafka_python_subscribes(cluster: Running) -> None:
    produce(cluster, "by-kafka-python")
    reader = kafka.KafkaConsumer(
        "by-kafka-python",
        **cluster.python_settings,
        group_id="kafka-python",
        auto_offset_reset="earliest",
        consumer_timeout_ms=PROCESSES_S * 1_000,
    )
    with closing(reader):
        values = {next(reader).value for _ in range(GROUP_RECORDS)}
        reader.commit()
    assert len(values) == GROUP_RECORDS


async def test_aiokafka_subscribes(cluster: Running) -> None:
    await asyncio.to_thread(produce, cluster, "by-aiokafka")
    reader = aiokafka.AIOKafkaConsumer(
        "by-aiokafka",
        **cluster.python_settings,
        group_id="aiokafka",
        auto_offset_reset="earliest",
    )
    async with asyncio.timeout(PROCESSES_S), reader:
        values = {(await reader.getone()).value for _ in range(GROUP_RECORDS)}
        await reader.commit()
    assert len(values) == GROUP_RECORDS


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_no_committed_offset_goes_back_when_coordinators_die(
    own_cluster: Running, protocol: str
) -> None:
    kill_coordinators(own_cluster, protocol)


def test_the_lag_is_exported_for_partitions_of_all_brokers(cluster: Running) -> None:
    cluster.fresh_topic("lagging", GROUP_PARTITIONS, replicas=1, min_insync_replicas="1")
    producer = Producer({**cluster.client_settings})
    for value in range(GROUP_RECORDS):
        producer.produce("lagging", str(value).encode(), partition=value % GROUP_PARTITIONS)
    assert producer.flush(PROCESSES_S) == 0
    with closing(consumer(cluster, "laggard", "lagging")) as member:
        until(lambda: member.poll(0.1) is not None, "a record")
        member.commit(
            offsets=[
                TopicPartition("lagging", partition, 10) for partition in range(GROUP_PARTITIONS)
            ]
        )

    def lag() -> float:
        shown = [cluster.metrics(broker) for broker in cluster.brokers]
        lines = [line for page in shown for line in page.splitlines() if 'p="laggard"' in line]
        return sum(float(line.split()[-1]) for line in lines)

    until(lambda: lag() == GROUP_RECORDS - 10 * GROUP_PARTITIONS, "the lag of all partitions")
    deleted = [TopicPartition("lagging", partition, 15) for partition in range(GROUP_PARTITIONS)]
    admin = AdminClient({**cluster.client_settings})
    for record in admin.delete_records(deleted).values():
        record.result(PROCESSES_S)
    until(lambda: lag() == GROUP_RECORDS - 15 * GROUP_PARTITIONS, "the lag without deleted records")


def test_klamm_consume_commits_the_offsets_of_its_group(cluster: Running) -> None:
    produce(cluster, "told")
    reading = ("consume", "told", "--group", "teller", "--from-beginning", "-n", str(GROUP_RECORDS))
    status, said, _ = klamm(*reading, "--dir", str(cluster.directory))
    assert (status, len(said.split())) == (0, GROUP_RECORDS)
    admin = AdminClient({**cluster.client_settings})
    (listed,) = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("teller")]).values()
    assert (
        sum(place.offset for place in listed.result(PROCESSES_S).topic_partitions) == GROUP_RECORDS
    )
