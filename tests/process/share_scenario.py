"""What librdkafka's share consumer sees, in any cluster.

    python -m tests.process.share_scenario HOST:PORT

prints it, and fails if it is not what Apache Kafka 4.4 showed. The brokers need
`group.share.min.record.lock.duration.ms=1000`. tests/java/ShareGroup.java is for Java's client.
"""

import sys
import time
from collections.abc import Iterator
from contextlib import closing
from uuid import uuid4

from confluent_kafka import (
    AcknowledgeType,
    Consumer,
    Message,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from confluent_kafka.cimpl import NewTopic

from tests.deadline import PROCESSES_S

IN_KAFKA = [
    "first: good x1, bad x1, poison x1",
    "released: poison x2",
    "only committed: slow x1",
    "lock expired: slow x2",
    (
        "dead letter: bad, topic=jobs, partition=0, offset=1, group=jobs, delivery.count=1, "
        "message=Offset rejected by client."
    ),
    (
        "dead letter: poison, topic=jobs, partition=0, offset=2, group=jobs, delivery.count=2, "
        "message=Offset delivery count exceeded the threshold."
    ),
]

ACCEPT = AcknowledgeType.ACCEPT
RELEASE = AcknowledgeType.RELEASE
REJECT = AcknowledgeType.REJECT


def run(bootstrap_servers: str) -> Iterator[str]:
    """Lines like those of `IN_KAFKA`."""
    settings = {"bootstrap.servers": bootstrap_servers}
    name = f"jobs-{uuid4()}"
    _create(AdminClient({**settings}), name)
    producer = Producer({**settings, "transactional.id": name})
    producer.init_transactions(PROCESSES_S)

    def produce(*values: str, commits: bool = True) -> None:
        producer.begin_transaction()
        for value in values:
            producer.produce(name, value)
        producer.flush(PROCESSES_S)
        (producer.commit_transaction if commits else producer.abort_transaction)(PROCESSES_S)

    explicit = {**settings, "group.id": name, "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(explicit) as member, ShareConsumer(explicit) as other:
        produce("good", "bad", "poison")
        member.subscribe([name])
        yield f"first: {_answer(member, ACCEPT, REJECT, RELEASE)}"
        yield f"released: {_answer(member, RELEASE)}"
        produce("aborted", commits=False)
        produce("slow")
        yield f"only committed: {_answer(member)}"
        other.subscribe([name])
        yield f"lock expired: {_answer(other, ACCEPT)}"
    reader = Consumer({**settings, "group.id": f"readers-of-{name}", "fetch.wait.max.ms": 10})
    with closing(reader):
        reader.assign([TopicPartition(f"dlq.{name}", 0, 0)])
        for letter in reader.consume(2, PROCESSES_S):
            headers = dict(letter.headers() or ())
            origin = ", ".join(f"{key}={_text(value)}" for key, value in headers.items())
            origin = origin.replace("__dlq.errors.", "").replace(name, "jobs")
            yield f"dead letter: {_text(letter.value())}, {origin}"


def _create(admin: AdminClient, name: str) -> None:
    """A topic and a share group of this name, and a topic for dead letters."""
    allowed = {"errors.deadletterqueue.group.enable": "true"}
    topics = [NewTopic(name, 1), NewTopic(f"dlq.{name}", 1, config=allowed)]
    configure(admin, name, lock_ms=1_000)
    for future in admin.create_topics(topics).values():
        future.result()


def configure(admin: AdminClient, name: str, lock_ms: int) -> None:
    """Configure the share group of this name."""
    configs = {
        "share.auto.offset.reset": "earliest",
        "share.isolation.level": "read_committed",
        "share.delivery.count.limit": "2",
        "share.record.lock.duration.ms": str(lock_ms),
        "errors.deadletterqueue.topic.name": f"dlq.{name}",
        "errors.deadletterqueue.copy.record.enable": "true",
    }
    changes = [
        ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        for key, value in configs.items()
    ]
    group = ConfigResource(ResourceType.GROUP, name, incremental_configs=changes)
    admin.incremental_alter_configs([group])[group].result()


def take(consumer: ShareConsumer) -> list[Message]:
    """The next records."""
    deadline_s = time.monotonic() + PROCESSES_S
    while not (records := list(consumer.poll(0.5))):
        assert time.monotonic() < deadline_s, "no record came"
    return records


def _answer(member: ShareConsumer, *answers: AcknowledgeType) -> str:
    """Take the next records, and acknowledge one for each answer. Returns what they were."""
    records = take(member)
    for record, answer in zip(records, answers, strict=False):
        member.acknowledge(record, answer)
    member.commit_sync(PROCESSES_S)
    return ", ".join(f"{_text(record.value())} x{record.delivery_count()}" for record in records)


def _text(value: str | bytes | None) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


if __name__ == "__main__":
    seen = list(run(sys.argv[1]))
    print(*seen, sep="\n")
    sys.exit(0 if seen == IN_KAFKA else "This is not what Apache Kafka 4.4 showed.")
