"""The transactional producers of `throughput.py`, which use librdkafka."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from uuid import uuid4

from confluent_kafka import KafkaException, Producer

from benchmarks.records import TIMEOUT_S
from klamm.config.security import PLAIN_TEXT
from klamm_tools.admin_client.kafka_client import CoordinatorType, KafkaClient


def new_producer(servers: str, transactional_id: str) -> Producer:
    """Create a producer that is ready to begin a transaction."""
    settings = {"transactional.id": transactional_id, "linger.ms": 0, "log_level": 0}
    producer = Producer({"bootstrap.servers": servers, **settings})
    producer.init_transactions(TIMEOUT_S)
    return producer


def commit(producer: Producer, topic: str) -> None:
    """Commit a transaction of one record, starting over if the transaction has to be aborted."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        try:
            producer.begin_transaction()
            producer.produce(topic, b"x" * 100)
            producer.commit_transaction(TIMEOUT_S)
            return
        except KafkaException as error:
            if not error.args[0].txn_requires_abort() or time.monotonic() > deadline_s:
                raise
            producer.abort_transaction(TIMEOUT_S)


@contextmanager
def committing(servers: str, topic: str) -> Iterator[tuple[int, Callable[[], None]]]:
    """Yield the id of a new producer's coordinator, and a function that commits a transaction."""
    name = f"bench-{uuid4().hex}"
    producer = new_producer(servers, name)
    commit(producer, topic)
    coordinator = KafkaClient.run(
        servers,
        TIMEOUT_S,
        PLAIN_TEXT,
        lambda client: client.coordinator(CoordinatorType.TRANSACTION, name),
    )
    yield coordinator.broker_id, partial(commit, producer, topic)
