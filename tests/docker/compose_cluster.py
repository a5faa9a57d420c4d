"""Clients on the host for the cluster of the Compose file."""

from collections.abc import Iterator
from contextlib import contextmanager

import grpc

from klamm.v1 import metadata_pb2, metadata_pb2_grpc
from tests.process.workload import Report, Workload

ON_THE_HOST = "127.0.0.1:19492,127.0.0.1:19592,127.0.0.1:19692"
IMPATIENT = {"socket.timeout.ms": 3_000, "topic.metadata.refresh.interval.ms": 1_000}
"""By default, a producer would wait a minute for a frozen broker."""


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
def producing(topic: str) -> Iterator[Workload]:
    """Produce to partition 0. At the end, check that every record was acknowledged, and is in the
    log exactly once and in order."""
    with Workload({"bootstrap.servers": ON_THE_HOST}, topic, 1, IMPATIENT) as workload:
        yield workload
    assert workload.report() == Report(acknowledged=workload.sent, read=workload.sent)
