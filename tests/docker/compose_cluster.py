"""Clients on the host for the cluster of the Compose file."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import grpc
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)

from klamm.v1 import metadata_pb2, metadata_pb2_grpc
from tests.deadline import PROCESSES_S

ON_THE_HOST = "127.0.0.1:19492,127.0.0.1:19592,127.0.0.1:19692"
SEND_EVERY_S = 0.01


def describe(topic: str, controller_id: int) -> metadata_pb2.DescribeTopicsResponse | None:
    """Ask a controller for a topic. Returns None if it does not respond, or has no quorum."""
    with grpc.insecure_channel(f"localhost:19{controller_id}93") as channel:
        request = metadata_pb2.DescribeTopicsRequest(names=[topic])
        try:
            return metadata_pb2_grpc.MetadataServiceStub(channel).DescribeTopics(request, timeout=1)
        except grpc.RpcError:
            return None


def leaders(topic: str, controller_id: int) -> dict[str, int]:
    """The ids of the active controller and of the broker that leads partition 0, by kind of node.
    Empty if the controller does not respond."""
    response = describe(topic, controller_id)
    if response is None:
        return {}
    partition = response.topics[0].partitions[0]
    return {"controller": response.header.leader_id, "broker": partition.leader_id}


def is_whole(topic: str) -> bool:
    """Whether all controllers are in the quorum, and all replicas of partition 0 are in sync."""
    responses = (describe(topic, controller_id) for controller_id in (1, 2, 3))
    return all(each and len(each.topics[0].partitions[0].isr) == 3 for each in responses)


@contextmanager
def producing(topic: str) -> Iterator[list[int]]:
    """Send 0, 1, 2 … with acks=all, and yield the growing list of acknowledged values. At the end,
    check that all values were acknowledged."""
    acknowledged: list[int] = []
    stop = threading.Event()
    producer = Producer(
        {
            "bootstrap.servers": ON_THE_HOST,
            "acks": "all",
            "enable.idempotence": True,
            # By default, the client would wait a minute for a frozen broker.
            "socket.timeout.ms": 3_000,
            "topic.metadata.refresh.interval.ms": 1_000,
        }
    )

    def on_delivery(error: object, message: Message) -> None:
        if error is None:
            acknowledged.append(int(message.value() or b""))

    def send() -> int:
        sent = 0
        while not stop.wait(SEND_EVERY_S):
            producer.produce(topic, str(sent), on_delivery=on_delivery)
            producer.poll(0)
            sent += 1
        producer.flush(PROCESSES_S)
        return sent

    with ThreadPoolExecutor(1) as thread:
        sending = thread.submit(send)
        try:
            yield acknowledged
        finally:
            stop.set()
    assert acknowledged == list(range(sending.result()))


def consume(topic: str) -> list[int]:
    """All values of partition 0."""
    settings = {"bootstrap.servers": ON_THE_HOST, "group.id": "none", "enable.partition.eof": True}
    values: list[int] = []
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while (message := consumer.poll(PROCESSES_S)) is not None:
            error = message.error()
            if error is None:
                values.append(int(message.value() or b""))
            elif error.code() == KafkaError._PARTITION_EOF:
                break
    return values
