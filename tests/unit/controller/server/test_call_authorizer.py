"""Who may call which method of a controller, and which user is recorded as the author of a
change."""

from typing import Any, cast
from uuid import UUID

import grpc.aio
import pytest
from google.protobuf.message_factory import GetMessageClass

from controller.server.call_authorizer import METHODS, CallAuthorizer
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.ids import Offset, TopicId, format_uuid
from klamm.common.persistent_map import Map
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import TopicRecord
from klamm.rpc.status import BadRequestError, from_call
from klamm.rpc.transport import Transport
from klamm.security.acls import Authorizer
from klamm.security.principals import PrincipalRules
from klamm.security.tokens import Token, TokenError, TokenVerifier
from klamm.v1 import admin_pb2, controller_pb2, metadata_pb2, quorum_pb2, records_pb2
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.clock import FakeClock
from tests.deadline import DEADLINE_S
from tests.grpc_calls import calls_of
from tests.unit.klamm.rpc.echo import Echo, path, serving
from tests.unit.klamm.rpc.raw_calls import unary_unary

AUTHORITY = Authority.new("tests")
ADMIN, ALICE, NODE = (
    AUTHORITY.issue(f"CN={name}").certificate for name in ("admin", "alice", "broker-1")
)
ORDERS = TopicId(UUID(int=1))
CLOCK = FakeClock()


class Context:
    """The context of a call with this client certificate."""

    def __init__(self, certificate: bytes | None, *metadata: tuple[str, str]) -> None:
        self._shown = {} if certificate is None else {"x509_pem_cert": [certificate]}
        self._metadata = metadata

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return self._metadata

    def auth_context(self) -> dict[str, list[bytes]]:
        return self._shown

    def peer(self) -> str:
        return "ipv6:%5B::1%5D:4711"


def allow(
    user: str, operation: AclOperation, name: str, kind: AclResourceType = AclResourceType.TOPIC
) -> AccessControlEntry:
    return AccessControlEntry(
        resource_type=kind,
        resource_name=name,
        pattern_type=PatternType.LITERAL,
        principal=f"User:CN={user}",
        host="::1",
        operation=operation,
        permission=Permission.ALLOW,
    )


ACLS = [
    allow("alice", AclOperation.CREATE, "orders"),
    allow("alice", AclOperation.DELETE, "orders"),
    allow("alice", AclOperation.ALTER, "orders"),
    allow("alice", AclOperation.DESCRIBE, "*"),
    allow("alice", AclOperation.DESCRIBE, "secret")._replace(permission=Permission.DENY),
    allow("alice", AclOperation.DESCRIBE_CONFIGS, "kafka-cluster", AclResourceType.CLUSTER),
    allow("broker-1", AclOperation.CLUSTER_ACTION, "kafka-cluster", AclResourceType.CLUSTER),
]


def authorizer(*, authorizes: bool = True, tokens: TokenVerifier | None = None) -> CallAuthorizer:
    delta = MetadataDelta(MetadataImage())
    delta.replay(TopicRecord(name="orders", topic_id=ORDERS), Offset(1))
    image = delta.apply(MetadataImage().provenance)
    config = AuthorizerConfig(super_users=frozenset({"User:CN=admin"}), allows_without_acls=False)
    authorizer = Authorizer(config, lambda: Map(dict.fromkeys(ACLS)))
    rules = PrincipalRules("DEFAULT")
    acls = authorizer if authorizes else None
    return CallAuthorizer(rules, tokens, acls, lambda: image, CLOCK, "ours")


async def verdict(who: bytes | None, method: str, request: Any) -> str:
    """Why the call is refused; empty if it is allowed."""
    # The authorizer may change the request.
    fresh = type(request).FromString(request.SerializeToString())
    try:
        await authorizer().check(f"/klamm.v1.{method}", cast("Any", Context(who)), fresh)
    except ApiError as error:
        return error.message
    return ""


def test_all_methods_have_required_rights() -> None:
    assert {f"{call.containing_service.name}/{call.name}" for call in calls_of()} == set(METHODS)


@pytest.mark.parametrize(
    ("cluster_id", "service", "is_refused"),
    [
        ("", "AdminService", False),
        ("ours", "AdminService", False),
        ("ours too", "AdminService", True),
        ("théirs", "ControllerService", True),
        ("theirs", "QuorumService", False),
    ],
)
async def test_a_broker_of_another_cluster_has_to_look_elsewhere(
    cluster_id: str, service: str, is_refused: bool
) -> None:
    service = f"klamm.v1.{service}"
    errors = []
    async with (
        serving(Echo(), service, check=authorizer(authorizes=False).check) as port,
        Transport(None, cluster_id).open_channel(f"127.0.0.1:{port}") as channel,
    ):
        try:
            await unary_unary(channel, path("One", service))(b"", timeout=DEADLINE_S)
        except grpc.aio.AioRpcError as error:
            errors.append(type(from_call(error)))
    assert errors == is_refused * [UnreachableError]


def topics(*names: str) -> admin_pb2.CreateTopicsRequest:
    return admin_pb2.CreateTopicsRequest(topics=[admin_pb2.NewTopic(name=name) for name in names])


def configs_of(
    kind: records_pb2.ConfigResourceType.ValueType,
) -> admin_pb2.IncrementalAlterConfigsRequest:
    request = admin_pb2.IncrementalAlterConfigsRequest()
    request.resources.add(resource_type=kind, resource_name="1")
    return request


VOTE = quorum_pb2.VoteRequest()
BROKER = controller_pb2.RegisterBrokerRequest()
GONE = admin_pb2.DeleteTopicsRequest(topics=[admin_pb2.TopicReference(topic_id=ORDERS.bytes)])


@pytest.mark.parametrize(
    ("who", "method", "request_", "said"),
    [
        (NODE, "QuorumService/Vote", VOTE, ""),
        (ADMIN, "QuorumService/Vote", VOTE, ""),
        (
            ALICE,
            "QuorumService/Vote",
            VOTE,
            "User:CN=alice is not authorized to CLUSTER_ACTION the cluster",
        ),
        (None, "QuorumService/Vote", VOTE, "User:ANONYMOUS is not authorized to"),
        (ALICE, "AdminService/CreateTopics", topics("orders"), ""),
        (
            ALICE,
            "AdminService/CreateTopics",
            topics("orders", "payments"),
            "is not authorized to CREATE the topic payments: no ACL allows it from ::1",
        ),
        (ALICE, "AdminService/DeleteTopics", GONE, ""),
        (
            NODE,
            "AdminService/DeleteTopics",
            GONE,
            f"is not authorized to DELETE the topic {format_uuid(ORDERS)}:",
        ),
        (
            ALICE,
            "MetadataService/DescribeTopics",
            metadata_pb2.DescribeTopicsRequest(names=["orders"]),
            "is not authorized to DESCRIBE_CONFIGS the topic orders",
        ),
        (
            ALICE,
            "MetadataService/DescribeTopics",
            metadata_pb2.DescribeTopicsRequest(names=["secret"]),
            "DESCRIBE the topic secret",
        ),
        (
            ALICE,
            "AdminService/CreatePartitions",
            admin_pb2.CreatePartitionsRequest(
                topics=[admin_pb2.MorePartitions(name=name) for name in ("orders", "payments")]
            ),
            "ALTER the topic payments",
        ),
        (
            ALICE,
            "AdminService/IncrementalAlterConfigs",
            configs_of(records_pb2.CONFIG_RESOURCE_TYPE_GROUP),
            "ALTER_CONFIGS the group 1",
        ),
        (
            ALICE,
            "AdminService/IncrementalAlterConfigs",
            configs_of(records_pb2.CONFIG_RESOURCE_TYPE_BROKER),
            "ALTER_CONFIGS the cluster",
        ),
        (None, "MetadataService/ListConfigs", metadata_pb2.ListConfigsRequest(), "the cluster"),
        (NODE, "MetadataService/DescribeTopics", metadata_pb2.DescribeTopicsRequest(), ""),
        (ALICE, "MetadataService/ListTopics", metadata_pb2.ListTopicsRequest(), "topic *"),
        (NODE, "MetadataService/ListTopics", metadata_pb2.ListTopicsRequest(), ""),
        (ALICE, "MetadataService/ListConfigs", metadata_pb2.ListConfigsRequest(), "group *"),
        (NODE, "MetadataService/ListConfigs", metadata_pb2.ListConfigsRequest(), ""),
        (NODE, "MetadataService/DescribeCluster", metadata_pb2.DescribeClusterRequest(), ""),
        (ALICE, "MetadataService/Backup", metadata_pb2.BackupRequest(), "is not authorized to"),
        (None, "MetadataService/FindController", metadata_pb2.FindControllerRequest(), ""),
    ],
)
async def test_which_calls_are_allowed(
    who: bytes | None, method: str, request_: Any, said: str
) -> None:
    answer = await verdict(who, method, request_)
    assert said in answer
    assert bool(said) == bool(answer)


@pytest.mark.parametrize(
    ("who", "authorizes", "claimed", "written"),
    [
        (NODE, True, "User:bob", "User:bob"),
        (ADMIN, True, "", "User:CN=admin"),
        (ALICE, True, "User:bob", "User:CN=alice"),
        (ALICE, False, "", "User:CN=alice"),
        (None, False, "User:bob", "User:ANONYMOUS"),
        (None, False, "", "User:ANONYMOUS"),
    ],
)
async def test_only_nodes_can_name_another_user(
    who: bytes | None, authorizes: bool, claimed: str, written: str
) -> None:
    request = topics("orders")
    request.principal = claimed
    method = "/klamm.v1.AdminService/CreateTopics"
    await authorizer(authorizes=authorizes).check(method, cast("Any", Context(who)), request)
    assert request.principal == written


@pytest.mark.parametrize(("who", "is_charged"), [(ALICE, True), (NODE, False)])
async def test_only_nodes_decide_whether_the_mutation_quota_applies(
    who: bytes, is_charged: bool
) -> None:
    request = topics("orders")
    request.principal = "User:bob"
    await authorizer().check(
        "/klamm.v1.AdminService/CreateTopics", cast("Any", Context(who)), request
    )
    assert request.HasField("charge") == request.charge.strict == is_charged


async def test_without_an_authorizer_brokers_can_name_another_user() -> None:
    """But only on the connection over which they have registered."""
    open_to_all = authorizer(authorizes=False)
    broker = cast("Any", Context(None))
    await open_to_all.check("/klamm.v1.ControllerService/RegisterBroker", broker, BROKER)
    request = topics("orders")
    request.principal = "User:bob"
    await open_to_all.check("/klamm.v1.AdminService/CreateTopics", broker, request)
    assert request.principal == "User:bob"


class Tokens:
    """Accepts one token."""

    async def verify(self, token: str) -> Token:
        if token != "of-alice":
            raise TokenError("Signature verification failed")
        return Token("CN=alice", CLOCK.wall_ms() + 90_000)


@pytest.mark.parametrize("certificate", [None, NODE, ADMIN])
async def test_the_user_comes_from_the_token_instead_of_the_certificate(
    certificate: bytes | None,
) -> None:
    secured = authorizer(tokens=cast("TokenVerifier", Tokens()))
    bearer = cast("Any", Context(certificate, ("authorization", "Bearer of-alice")))
    request = topics("orders")
    permit = await secured.check("/klamm.v1.AdminService/CreateTopics", bearer, request)
    assert permit is not None
    assert permit.valid_s == 90
    assert request.principal == "User:CN=alice"
    with pytest.raises(ApiError, match="User:CN=alice is not authorized to CLUSTER_ACTION"):
        await secured.check("/klamm.v1.QuorumService/Vote", bearer, VOTE)


@pytest.mark.parametrize("value", ["Bearer of-somebody", "Basic of-alice", "", "Bearer"])
async def test_an_invalid_token_is_refused_even_with_a_certificate(value: str) -> None:
    secured = authorizer(tokens=cast("TokenVerifier", Tokens()))
    context = cast("Any", Context(ADMIN, ("authorization", value)))
    with pytest.raises(ApiError, match="was rejected") as caught:
        await secured.check("/klamm.v1.QuorumService/Vote", context, VOTE)
    assert caught.value.code is ErrorCode.SASL_AUTHENTICATION_FAILED


async def test_a_user_without_acls_can_only_find_the_controller_and_its_features() -> None:
    about_a_topic: dict[str, dict[str, object]] = {
        "CreateTopics": {"topics": [{"name": "orders"}]},
        "DeleteTopics": {"topics": [{"name": "orders"}]},
        "CreatePartitions": {"topics": [{"name": "orders"}]},
        "IncrementalAlterConfigs": {"resources": [{"resource_type": "CONFIG_RESOURCE_TYPE_TOPIC"}]},
    }
    allowed = set()
    for call in calls_of():
        request = GetMessageClass(call.input_type)(**about_a_topic.get(call.name, {}))
        if not await verdict(None, f"{call.containing_service.name}/{call.name}", request):
            allowed.add(call.name)
    assert allowed == {"FindController", "DescribeFeatures"}


@pytest.mark.parametrize("authorizes", [True, False])
async def test_a_token_expires_even_if_the_call_needs_no_acl(authorizes: bool) -> None:
    secured = authorizer(authorizes=authorizes, tokens=cast("TokenVerifier", Tokens()))
    bearer = cast("Any", Context(None, ("authorization", "Bearer of-alice")))
    request = metadata_pb2.FindControllerRequest()
    permit = await secured.check("/klamm.v1.MetadataService/FindController", bearer, request)
    assert permit is not None
    assert permit.valid_s == 90


async def test_without_an_authorizer_a_client_does_not_become_a_broker_by_calling_twice() -> None:
    open_to_all = authorizer(authorizes=False)
    client = cast("Any", Context(None))
    for _ in range(2):
        request = admin_pb2.CreateTopicsRequest(principal="User:bob")
        await open_to_all.check("/klamm.v1.AdminService/CreateTopics", client, request)
        assert request.principal == "User:ANONYMOUS"


@pytest.mark.parametrize(
    "method", [name for name, needed in METHODS.items() if callable(needed)], ids=str
)
async def test_rows_are_counted_before_they_are_authorized(method: str) -> None:
    (call,) = (call for call in calls_of() if method.endswith(f"/{call.name}"))
    for field in call.input_type.fields:
        if field.is_repeated:
            row: object = "secret" if field.message_type is None else {}
            request = GetMessageClass(call.input_type)(**{field.name: [row] * 1_001})
            with pytest.raises(BadRequestError, match=f"{field.name}: at most 1000 items"):
                await verdict(None, method, request)
