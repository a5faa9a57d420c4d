"""Clients that go on while nodes are killed, in clusters with or without TLS and ACLs."""

from contextlib import closing

import confluent_kafka
from confluent_kafka import Consumer, Producer, TopicPartition

from broker.coordination.led_partitions import partition_of
from broker.groups.coordinator import OFFSETS_TOPIC
from tests.deadline import PROCESSES_S, until
from tests.process.running import Running
from tests.process.workload import Report, Workload

EXACTLY_ONCE = """
import json, os, sys, threading
from confluent_kafka import Consumer, KafkaException, Producer
source, target, protocol, batch_size = sys.argv[2:]
cluster = json.loads(sys.argv[1])

def work():
    producer = Producer({**cluster, "transactional.id": source})
    producer.init_transactions(30)
    consumer = Consumer({
        **cluster,
        "group.id": source,
        "group.protocol": protocol,
        # With the protocol `consumer`, a successor with the same id would be refused.
        "group.instance.id": "the only one" if protocol == "classic" else None,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "isolation.level": "read_committed",
    })
    consumer.subscribe([source])
    while True:
        messages = [each for each in consumer.consume(int(batch_size), 0.2) if not each.error()]
        if not messages:
            continue
        producer.begin_transaction()
        for each in messages:
            producer.produce(target, str(2 * int(each.value())), partition=each.partition())
        positions = consumer.position(consumer.assignment())
        group = consumer.consumer_group_metadata()
        # After a broker's restart, this call may ignore its timeout: librdkafka's issue 5511.
        restart = threading.Timer(35, os.execv, (sys.executable, sys.orig_argv))
        restart.start()
        try:
            producer.send_offsets_to_transaction(positions, group, 30)
        finally:
            restart.cancel()
        producer.commit_transaction(30)

while True:
    try:
        work()
    except KafkaException as error:  # Begin at the last committed offset, like the application.
        print("begins anew:", error, file=sys.stderr)
"""
"""Doubles each value of a topic. Arguments: the client's settings as JSON, the source topic, the
target topic, the group protocol, and the number of records in a transaction."""

PARTITIONS = 6
GO_ON = 4 * PARTITIONS
"""Number of further acknowledgements that show that all partitions work."""

GROUP_PARTITIONS = 4
GROUP_RECORDS = 200


def workload(cluster: Running, topic: str, **config: str) -> Workload:
    """A producer to a new topic."""
    cluster.fresh_topic(topic, PARTITIONS, min_insync_replicas="2")
    return Workload(
        cluster.client_settings,
        topic,
        PARTITIONS,
        {key.replace("_", "."): text for key, text in config.items()},
    )


def assert_clean(report: Report) -> None:
    assert report.clean, report
    assert report.failed == []
    assert report.read >= report.acknowledged > 0


def kill_controller_and_leader(cluster: Running) -> None:
    """Kill the active controller and a partition's leader at once. No record may be lost."""
    with workload(cluster, "both") as load:
        load.wait_acknowledged(GO_ON)
        leader = f"broker-{cluster.topics('both')[0].partitions[0].leader_id}"
        controller = cluster.active_controller()
        cluster.kill(controller)
        cluster.kill(leader)
        load.wait_acknowledged(GO_ON)
        cluster.start_node(controller)
        cluster.start_node(leader)
        cluster.wait_in_sync()
        load.wait_acknowledged(GO_ON)
    assert_clean(load.report())


def produce(cluster: Running, topic: str) -> None:
    cluster.fresh_topic(topic, GROUP_PARTITIONS, min_insync_replicas="2")
    producer = Producer({**cluster.client_settings, "acks": "all"})
    for value in range(GROUP_RECORDS):
        producer.produce(topic, str(value).encode(), partition=value % GROUP_PARTITIONS)
    assert producer.flush(PROCESSES_S) == 0


def consumer(cluster: Running, group: str, topic: str, protocol: str = "classic") -> Consumer:
    made = Consumer(
        {
            **cluster.client_settings,
            "group.id": group,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    made.subscribe([topic])
    return made


def kill_coordinators(cluster: Running, protocol: str) -> None:
    """Kill the coordinator of a group twice. No committed offset may decrease."""
    topic = f"survives-{protocol}"
    produce(cluster, topic)
    with closing(consumer(cluster, "survivor", topic, protocol)) as member:
        committed: dict[int, int] = {}
        for _ in range(2):
            for _ in range(20):
                _commit_next(member, committed)
            index = partition_of("survivor", len(cluster.topics(OFFSETS_TOPIC)[0].partitions))
            coordinator = f"broker-{cluster.topics(OFFSETS_TOPIC)[0].partitions[index].leader_id}"
            cluster.kill(coordinator)
            _commit_next(member, committed)
            parts = [TopicPartition(topic, number) for number in committed]
            found = {
                partition.partition: partition.offset
                for partition in member.committed(parts, PROCESSES_S)
            }
            assert not (
                {partition for partition, offset in committed.items() if found[partition] < offset}
            )
            cluster.start_node(coordinator)
            cluster.wait_in_sync()


def _commit_next(member: Consumer, committed: dict[int, int]) -> None:
    """Read a record and commit its offset. If the group has rebalanced meanwhile, try the next
    record."""

    def done() -> bool:
        message = member.poll(0.1)
        if message is None or message.error() is not None:
            return False
        try:
            (part,) = member.commit(message=message, asynchronous=False)
        except confluent_kafka.KafkaException:
            return False
        committed[part.partition] = max(part.offset, committed.get(part.partition, 0))
        return True

    until(done, "an offset to be committed")
