"""The gRPC services of controllers: reflection, health, queries, Watch, and invalid requests."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import grpc
import pytest
from google.rpc import error_details_pb2
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)
from grpc_status import rpc_status

from klamm.v1 import admin_pb2, admin_pb2_grpc, metadata_pb2, metadata_pb2_grpc
from tests.deadline import PROCESSES_S
from tests.process.running import Running, check_health

pytestmark = pytest.mark.process

SERVICES = {
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
    "klamm.v1.AdminService",
    "klamm.v1.ControllerService",
    "klamm.v1.LivenessService",
    "klamm.v1.MetadataService",
    "klamm.v1.QuorumService",
}
OURS = sorted(service for service in SERVICES if service.startswith("klamm"))
CONTROLLERS = ["controller-1", "controller-2", "controller-3"]


@pytest.fixture(params=CONTROLLERS)
def channel(cluster: Running, request: pytest.FixtureRequest) -> Iterator[grpc.Channel]:
    """A channel to each controller in turn."""
    with grpc.insecure_channel(cluster.address(request.param)) as channel:
        yield channel


@pytest.fixture
def active(cluster: Running) -> Iterator[grpc.Channel]:
    """A channel to the active controller."""
    with grpc.insecure_channel(cluster.address(cluster.active_controller())) as channel:
        yield channel


@pytest.mark.smoke
def test_reflection_lists_the_services(channel: grpc.Channel) -> None:
    database = ProtoReflectionDescriptorDatabase(channel)
    assert set(database.get_services()) >= set(OURS)
    file = database.FindFileContainingSymbol("klamm.v1.MetadataService")
    methods = [proto.name for service in file.service for proto in service.method]
    assert {"DescribeCluster", "ListTopics", "Watch"} <= set(methods)


def test_grpcurl(cluster: Running) -> None:
    """A common tool for gRPC."""
    grpcurl = shutil.which("grpcurl") or shutil.which(Path.home() / "go/bin/grpcurl")
    if grpcurl is None:
        pytest.skip("grpcurl is not installed (go install github.com/fullstorydev/grpcurl)")
    host = cluster.address("controller-1")

    def type_grpcurl(*arguments: str) -> str:
        done = subprocess.run(
            [grpcurl, "-plaintext", "-emit-defaults", *arguments],
            capture_output=True,
            text=True,
            timeout=PROCESSES_S,
            check=True,
        )
        return done.stdout

    assert set(type_grpcurl(host, "list").split()) == SERVICES
    assert "rpc Watch" in type_grpcurl(host, "describe", "klamm.v1.MetadataService")
    answer = json.loads(type_grpcurl(host, "klamm.v1.MetadataService/DescribeCluster"))
    assert len(answer["brokers"]) == len(answer["controllers"]) == 3


@pytest.mark.smoke
@pytest.mark.parametrize("service", ["", *OURS])
def test_each_service_has_its_own_health(cluster: Running, service: str) -> None:
    """Only the active controller accepts changes."""
    active = cluster.active_controller()
    serving = set()
    for controller in CONTROLLERS:
        with grpc.insecure_channel(cluster.address(controller)) as channel:
            answer = check_health(channel, service)
        if answer.status == health_pb2.HealthCheckResponse.SERVING:
            serving.add(controller)
    changes = ("klamm.v1.AdminService", "klamm.v1.ControllerService")
    assert serving == ({active} if service in changes else set(CONTROLLERS))


@pytest.mark.smoke
def test_the_health_of_an_unknown_service_is_not_found(channel: grpc.Channel) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        check_health(channel, "klamm.v1.NoSuchService")
    assert caught.value.code() is grpc.StatusCode.NOT_FOUND


@pytest.mark.smoke
def test_each_controller_returns_the_offset_of_its_state(
    cluster: Running, channel: grpc.Channel
) -> None:
    stub = metadata_pb2_grpc.MetadataServiceStub(channel)
    leader = cluster.node_id(cluster.active_controller())
    quorum = stub.DescribeQuorum(
        metadata_pb2.MetadataServiceDescribeQuorumRequest(), timeout=PROCESSES_S
    )
    assert quorum.quorum.leader_id == leader
    for level in (
        metadata_pb2.CONSISTENCY_LEVEL_UNSPECIFIED,
        metadata_pb2.CONSISTENCY_LEVEL_LINEARIZABLE,
        metadata_pb2.CONSISTENCY_LEVEL_LOCAL,
    ):
        consistency = metadata_pb2.Consistency(level=level)
        for answer in (
            stub.DescribeCluster(
                metadata_pb2.DescribeClusterRequest(consistency=consistency), timeout=PROCESSES_S
            ),
            stub.ListBrokers(
                metadata_pb2.ListBrokersRequest(consistency=consistency), timeout=PROCESSES_S
            ),
        ):
            assert len(answer.brokers) == 3
            assert answer.header.offset > 0
            assert answer.header.leader_id == leader
            assert answer.header.cluster_id == cluster.cluster.layout.cluster_id


@pytest.mark.smoke
def test_a_read_with_a_minimum_offset_sees_earlier_writes(
    cluster: Running, channel: grpc.Channel, request: pytest.FixtureRequest
) -> None:
    """The write goes to the active controller, and the read to any."""
    name = f"bounded-{request.node.callspec.params['channel']}"
    topic = admin_pb2.NewTopic(name=name, num_partitions=1, replication_factor=1)
    with grpc.insecure_channel(cluster.address(cluster.active_controller())) as active:
        made = admin_pb2_grpc.AdminServiceStub(active).CreateTopics(
            admin_pb2.CreateTopicsRequest(topics=[topic]), timeout=PROCESSES_S
        )
    assert made.results[0].error_code == 0
    answer = metadata_pb2_grpc.MetadataServiceStub(channel).ListTopics(
        metadata_pb2.ListTopicsRequest(
            name_prefix=name,
            consistency=metadata_pb2.Consistency(
                level=metadata_pb2.CONSISTENCY_LEVEL_BOUNDED, min_offset=made.committed_offset
            ),
        ),
        timeout=PROCESSES_S,
    )
    assert [topic.name for topic in answer.topics] == [name]
    assert answer.header.offset >= made.committed_offset


@pytest.mark.smoke
def test_a_read_at_an_offset_sees_what_was_there(
    cluster: Running, channel: grpc.Channel, request: pytest.FixtureRequest
) -> None:
    name = f"past-{request.node.callspec.params['channel']}"
    with grpc.insecure_channel(cluster.address(cluster.active_controller())) as active:
        admin = admin_pb2_grpc.AdminServiceStub(active)
        topic = admin_pb2.NewTopic(name=name, num_partitions=1, replication_factor=1)
        made = admin.CreateTopics(
            admin_pb2.CreateTopicsRequest(topics=[topic]), timeout=PROCESSES_S
        ).committed_offset
        gone = admin.DeleteTopics(
            admin_pb2.DeleteTopicsRequest(topics=[admin_pb2.TopicReference(name=name)]),
            timeout=PROCESSES_S,
        ).committed_offset

    def topics_at(offset: int) -> tuple[int, list[str]]:
        consistency = metadata_pb2.Consistency(
            level=metadata_pb2.CONSISTENCY_LEVEL_EXACT, offset=offset
        )
        answer = metadata_pb2_grpc.MetadataServiceStub(channel).ListTopics(
            metadata_pb2.ListTopicsRequest(name_prefix=name, consistency=consistency),
            timeout=PROCESSES_S,
        )
        return answer.header.offset, [topic.name for topic in answer.topics]

    assert topics_at(made) == (made, [name])
    assert topics_at(gone) == (gone, [])
    before, names = topics_at(made - 1)
    assert before < made - 1, "a change has several records, and is seen as a whole"
    assert names == []


@pytest.mark.smoke
def test_watch_returns_all_records(
    cluster: Running, channel: grpc.Channel, request: pytest.FixtureRequest
) -> None:
    name = f"watched-{request.node.callspec.params['channel']}"
    cluster.fresh_topic(name, 2)
    stub = metadata_pb2_grpc.MetadataServiceStub(channel)
    events: list[metadata_pb2.WatchEvent] = []
    call = stub.Watch(metadata_pb2.WatchRequest(from_offset=0), timeout=PROCESSES_S)
    for answer in call:
        events.extend(answer.events)
        assert answer.header.offset == events[-1].offset + 1
        if any(event.record.topic.name == name for event in events):
            break
    call.cancel()
    assert [event.offset for event in events] == list(range(len(events)))
    assert events[0].leader_change.leader_id in (101, 102, 103)
    kinds = [event.record.WhichOneof("record") for event in events]
    assert kinds.count("register_broker") >= 3
    assert {"feature_level", "topic"} <= set(kinds)
    made = next(event for event in events if event.record.topic.name == name)
    assert (made.principal, made.request) == ("User:ANONYMOUS", "CreateTopics")
    assert made.timestamp_ms > 0


@pytest.mark.smoke
def test_a_standby_refuses_changes_and_names_the_leader(cluster: Running) -> None:
    leader = cluster.active_controller()
    standby = next(controller for controller in cluster.controllers if controller != leader)
    with grpc.insecure_channel(cluster.address(standby)) as channel:
        create = admin_pb2_grpc.AdminServiceStub(channel).CreateTopics
        with pytest.raises(grpc.RpcError) as caught:
            create(admin_pb2.CreateTopicsRequest(), timeout=PROCESSES_S)
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    info, _ = details(caught.value)
    assert info.reason == "NOT_CONTROLLER"
    assert info.metadata["leader_address"] == cluster.address(leader)


_LEVEL = metadata_pb2.CONSISTENCY_LEVEL_BOUNDED
BAD_QUERIES = {
    "page_token": ("ListBrokers", metadata_pb2.ListBrokersRequest(page_token="x")),
    "names": ("DescribeTopics", metadata_pb2.DescribeTopicsRequest(names=["x"] * 1_001)),
    "max_wait_ms": ("FindController", metadata_pb2.FindControllerRequest(max_wait_ms=60_001)),
    "consistency.timeout_ms": (
        "DescribeCluster",
        metadata_pb2.DescribeClusterRequest(
            consistency=metadata_pb2.Consistency(timeout_ms=60_001)
        ),
    ),
    "consistency.min_offset": (
        "DescribeCluster",
        metadata_pb2.DescribeClusterRequest(
            consistency=metadata_pb2.Consistency(level=_LEVEL, min_offset=-1)
        ),
    ),
    "consistency.level": (
        "DescribeCluster",
        metadata_pb2.DescribeClusterRequest(
            consistency=metadata_pb2.Consistency(level=77)  # type: ignore[arg-type]  # no such level
        ),
    ),
}


@pytest.mark.smoke
@pytest.mark.parametrize("field", BAD_QUERIES)
def test_the_error_for_an_invalid_query_names_the_field(active: grpc.Channel, field: str) -> None:
    method, request = BAD_QUERIES[field]
    stub = metadata_pb2_grpc.MetadataServiceStub(active)
    with pytest.raises(grpc.RpcError) as caught:
        getattr(stub, method)(request, timeout=PROCESSES_S)
    assert_violation(caught.value, field)


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("field", "request_"),
    [
        ("from_offset", metadata_pb2.WatchRequest(from_offset=-2)),
        ("progress_interval_ms", metadata_pb2.WatchRequest(progress_interval_ms=1)),
    ],
)
def test_the_error_for_an_invalid_watch_names_the_field(
    active: grpc.Channel, field: str, request_: metadata_pb2.WatchRequest
) -> None:
    stub = metadata_pb2_grpc.MetadataServiceStub(active)
    with pytest.raises(grpc.RpcError) as caught:
        list(stub.Watch(request_, timeout=PROCESSES_S))
    assert_violation(caught.value, field)


@pytest.mark.smoke
def test_invalid_bytes_are_refused(active: grpc.Channel) -> None:
    call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = active.unary_unary(
        "/klamm.v1.AdminService/CreateTopics"
    )
    with pytest.raises(grpc.RpcError) as caught:
        call(b"\xff" * 100, timeout=PROCESSES_S)
    assert_violation(caught.value, "request")


def details(
    error: grpc.RpcError,
) -> tuple[error_details_pb2.ErrorInfo, error_details_pb2.BadRequest]:
    """The details in google.rpc.Status."""
    info = error_details_pb2.ErrorInfo()
    bad = error_details_pb2.BadRequest()
    # The object is both a call and an exception.
    status = rpc_status.from_call(cast("grpc.Call", error))
    assert status is not None, error
    for detail in status.details:
        detail.Unpack(info)
        detail.Unpack(bad)
    return info, bad


def assert_violation(error: grpc.RpcError, field: str) -> None:
    assert error.code() is grpc.StatusCode.INVALID_ARGUMENT
    info, bad = details(error)
    assert info.reason == "BAD_REQUEST"
    assert field in [field_violation.field for field_violation in bad.field_violations]
    assert all(field_violation.description for field_violation in bad.field_violations)
