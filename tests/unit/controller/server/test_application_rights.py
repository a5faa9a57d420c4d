"""An application lists and watches its own topics and configs, or ACLs, without a node's rights."""

import asyncio
from pathlib import Path
from typing import Any
from uuid import uuid4

import grpc.aio
import pytest

from klamm.client import check_items
from klamm.metadata.access import AclOperation, AclResourceType, PatternType, Permission
from klamm.metadata.codec import features_to_proto
from klamm.metadata.features import supported
from klamm.v1 import admin_pb2, controller_pb2, records_pb2
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm.v1.controller_pb2_grpc import ControllerServiceStub
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from tests.deadline import DEADLINE_S
from tests.unit.controller.server.secured import CLUSTER_ID, on_cluster, secured

WATCH = pb.WatchPartitionsRequest(name_prefix="app.", with_configs=True)
DESCRIBE = pb.DescribeTopicsRequest(name_prefix="app.")


def on_prefix(
    prefix: str, operation: AclOperation, permission: Permission = Permission.ALLOW
) -> Any:
    return on_cluster("app", operation, permission) | {
        "resource_type": AclResourceType.TOPIC,
        "resource_name": prefix,
        "pattern_type": PatternType.PREFIXED,
    }


async def start_broker(channel: grpc.aio.Channel) -> Any:
    """Imitate a broker until it is unfenced. Returns its session."""
    stub: Any = ControllerServiceStub(channel)
    registration = controller_pb2.RegisterBrokerRequest(
        cluster_id=CLUSTER_ID,
        broker_id=9,
        incarnation_id=uuid4().bytes,
        features=features_to_proto(supported()),
    )
    registration.endpoints.add(name="PLAINTEXT", host="h", port=1, security_protocol="PLAINTEXT")
    epoch = (await stub.RegisterBroker(registration)).broker_epoch
    session = stub.Session()
    await session.write(
        controller_pb2.SessionRequest(broker_id=9, broker_epoch=epoch, applied_offset=2**40)
    )
    while (await session.read()).is_fenced:
        pass
    return session


async def create(channel: grpc.aio.Channel, *names: str) -> None:
    topics = [
        admin_pb2.NewTopic(name=name, replication_factor=1, configs={"retention.ms": "7"})
        for name in names
    ]
    await AdminServiceStub(channel).CreateTopics(admin_pb2.CreateTopicsRequest(topics=topics))


async def next_configs(watch: Any) -> list[str]:
    events: list[pb.PartitionEvent] = []
    while True:
        response = await watch.read()
        events += response.events
        if events and response.synced:
            return [f"{event.topic} {event.config_value}" for event in events if event.config_key]


async def assert_denied(call: Any, action: str) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match=f"is not authorized to {action}"):
        await call


@pytest.mark.slow
async def test_an_application_needs_only_the_rights_on_its_topics(tmp_path: Path) -> None:
    keys = {
        "broker_session_timeout_ms": "600000",
        "klamm_fast_failover_enable": "false",
        "allow_everyone_if_no_acl_found": "false",
    }
    async with secured(tmp_path, 1, **keys) as cluster, asyncio.timeout(DEADLINE_S):
        admin = cluster.channel("admin")
        app: Any = MetadataServiceStub(cluster.channel("app"))
        await cluster.alter_acls(added=[on_prefix("app.", AclOperation.DESCRIBE)])
        session = await start_broker(admin)
        await create(admin, "a", "app.one", "other")
        listed = await app.ListTopics(pb.ListTopicsRequest(name_prefix="app."))
        assert [topic.name for topic in listed.topics] == ["app.one"]
        without_configs = app.WatchPartitions(pb.WatchPartitionsRequest(name_prefix="app."))
        assert await next_configs(without_configs) == []
        await assert_denied(app.WatchPartitions(WATCH).read(), r"DESCRIBE_CONFIGS the topic app.\*")
        await assert_denied(app.DescribeTopics(DESCRIBE), "DESCRIBE_CONFIGS")

        await cluster.alter_acls(added=[on_prefix("app.", AclOperation.DESCRIBE_CONFIGS)])
        assert [topic.name for topic in (await app.DescribeTopics(DESCRIBE)).topics] == ["app.one"]
        watch = app.WatchPartitions(WATCH)
        assert await next_configs(watch) == ["app.one 7"]
        await create(admin, "another", "app.two")
        assert await next_configs(watch) == ["app.two 7"]
        await assert_denied(app.ListTopics(pb.ListTopicsRequest(name_prefix="app")), "DESCRIBE")
        by_names = pb.WatchPartitionsRequest(topics=["app.one", "other"], name_prefix="app.")
        await assert_denied(app.WatchPartitions(by_names).read(), "DESCRIBE the topic other")
        await assert_denied(app.Watch(pb.WatchRequest()).read(), "CLUSTER_ACTION")

        denial = on_prefix("app.secret", AclOperation.DESCRIBE_CONFIGS, Permission.DENY)
        await cluster.alter_acls(added=[denial])
        await create(admin, "app.secret")
        await assert_denied(next_configs(watch), "DESCRIBE_CONFIGS")
        session.cancel()


@pytest.mark.slow
async def test_a_user_who_may_describe_the_cluster_watches_acls_and_nothing_else(
    tmp_path: Path,
) -> None:
    async with secured(tmp_path, 1) as cluster, asyncio.timeout(DEADLINE_S):
        admin: Any = AdminServiceStub(cluster.channel("admin"))
        app: Any = MetadataServiceStub(cluster.channel("app"))
        of_acls = pb.WatchRequest(kinds=["access_control_entry"])
        await assert_denied(app.Watch(of_acls).read(), "DESCRIBE the cluster")

        secrets = dict.fromkeys(("salt", "stored_key", "server_key"), bytes(32))
        user: Any = {"user": "alice", "mechanism": 1, "iterations": 4_096, **secrets}
        request = admin_pb2.AlterUserScramCredentialsRequest(credentials=[user])
        check_items(await admin.AlterUserScramCredentials(request))
        right = on_cluster("app", AclOperation.DESCRIBE)
        await cluster.alter_acls(added=[right])
        for kinds in ([], ["config"], ["access_control_entry", "user_scram_credential"]):
            await assert_denied(app.Watch(pb.WatchRequest(kinds=kinds)).read(), "CLUSTER_ACTION")

        listed = await app.ListAcls(pb.ListAclsRequest())
        watch = app.Watch(of_acls)
        events: list[pb.WatchEvent] = []
        while len(events) < len(listed.acls):
            events += (await watch.read()).events
        assert [event.record.WhichOneof("record") for event in events] == [*of_acls.kinds] * 2

        following = app.Watch(
            pb.WatchRequest(from_offset=listed.header.offset, kinds=of_acls.kinds)
        )
        await cluster.alter_acls(added=[on_prefix("app.", AclOperation.READ)])
        (event,) = (await following.read()).events
        assert event.record.access_control_entry.operation == records_pb2.ACL_OPERATION_READ
        assert event.principal == "User:CN=admin"

        await cluster.alter_acls(deleted=[right])
        await assert_denied(following.read(), "DESCRIBE the cluster")
        watch.cancel()
