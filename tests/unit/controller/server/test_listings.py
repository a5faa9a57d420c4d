"""Lists of ACLs, quotas, users and configs over gRPC, page by page."""

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from controller.server.metadata_service import NAME, MetadataService
from klamm.common.clock import SystemClock
from klamm.common.persistent_map import Map
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    ScramCredential,
    ScramMechanism,
)
from klamm.metadata.records import ResourceType
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.metadata_pb2_grpc import (
    MetadataServiceStub,
    add_MetadataServiceServicer_to_server,
)
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata, an_image, serving

LOCAL = pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)


def acl(topic: str, user: str) -> AccessControlEntry:
    return AccessControlEntry(
        resource_type=AclResourceType.TOPIC,
        resource_name=topic,
        pattern_type=PatternType.LITERAL,
        principal=f"User:{user}",
        host="*",
        operation=AclOperation.READ,
        permission=Permission.ALLOW,
    )


@pytest.fixture
async def stub() -> AsyncIterator[MetadataServiceStub]:
    data = FakeMetadata()
    kept = ScramCredential(b"salt", b"stored", b"server", 4_096)
    data.set_image(
        replace(
            an_image(17),
            acls=Map({acl("b", "x"): None, acl("a", "y"): None, acl("a", "x"): None}),
            quotas=Map(
                {
                    (("user", ""),): Map({"producer_byte_rate": 5.0, "consumer_byte_rate": 6.0}),
                    (("client-id", "c"), ("user", "u")): Map({"producer_byte_rate": 7.0}),
                }
            ),
            scram=Map({("x", ScramMechanism.SCRAM_SHA_256): kept}),
            configs=Map(
                {
                    (ResourceType.TOPIC, "t"): Map({"retention.ms": "1"}),
                    (ResourceType.GROUP, "g"): Map({"consumer.session.timeout.ms": "2"}),
                    (ResourceType.BROKER, ""): Map(
                        {"log.retention.ms": "3", "log.roll.ms": "4", "plugin.password": "secret"}
                    ),
                }
            ),
        )
    )
    service = MetadataService(FakeQuorum(), data, SystemClock())
    async with serving(
        NAME, lambda server: add_MetadataServiceServicer_to_server(service, server)
    ) as channel:
        yield MetadataServiceStub(channel)


async def all_rows(call: Any, request: Any, field: str) -> list[Any]:
    """Returns all rows, with two rows in each page."""
    rows: list[Any] = []
    token = ""
    while True:
        answer = await call(request(consistency=LOCAL, page_size=2, page_token=token))
        assert answer.header.offset == 17
        rows += getattr(answer, field)
        token = answer.next_page_token
        if not token:
            return rows


async def test_acls(stub: MetadataServiceStub) -> None:
    rows = await all_rows(stub.ListAcls, pb.ListAclsRequest, "acls")
    found = [(row.resource_name, row.principal, row.operation) for row in rows]
    assert found == [("a", "User:x", 3), ("a", "User:y", 3), ("b", "User:x", 3)]


async def test_quotas(stub: MetadataServiceStub) -> None:
    rows = await all_rows(stub.ListClientQuotas, pb.ListClientQuotasRequest, "quotas")
    found = [([(part.type, part.name) for part in row.entity], row.key, row.value) for row in rows]
    assert found == [
        ([("client-id", "c"), ("user", "u")], "producer_byte_rate", 7),
        ([("user", "")], "consumer_byte_rate", 6),
        ([("user", "")], "producer_byte_rate", 5),
    ]


async def test_configs_of_brokers_and_groups(stub: MetadataServiceStub) -> None:
    rows = await all_rows(stub.ListConfigs, pb.ListConfigsRequest, "configs")
    assert [(row.resource_name, row.key, row.value) for row in rows] == [
        ("", "log.retention.ms", "3"),
        ("", "log.roll.ms", "4"),
        ("", "plugin.password", "[hidden]"),
        ("g", "consumer.session.timeout.ms", "2"),
    ]


async def test_users_without_their_credentials(stub: MetadataServiceStub) -> None:
    (row,) = await all_rows(stub.ListUsers, pb.ListUsersRequest, "users")
    assert (row.user, row.mechanism, row.iterations) == ("x", 1, 4_096)
    assert row.salt + row.stored_key + row.server_key == b""
