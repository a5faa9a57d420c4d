"""Authenticates the callers of gRPC methods, and checks whether ACLs allow the calls.

    token, or certificate ─▶ principal ─▶ METHODS: operations, resources ─▶ ACLs ─▶ service
        └ UNAUTHENTICATED                                                    └ PERMISSION_DENIED

Brokers forward requests of their clients, which they have authorized already. So a request's
`principal` field is used if the caller is a node of the cluster; otherwise it is replaced by the
caller's own principal. Nodes are callers that may perform CLUSTER_ACTION. Without an authorizer,
they are callers that have registered as a broker on the same connection.

Source: the operations are those of Kafka's ControllerApis.
"""

import urllib.parse
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from klamm.common.clock import Clock
from klamm.common.config.listeners import normal_address
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.ids import TopicId, format_uuid
from klamm.common.metadata.access import CLUSTER, AclOperation, AclResourceType
from klamm.common.metadata.image import MetadataImage
from klamm.common.rpc.channel import BROKER_AGENT, broker_agent
from klamm.common.security.acls import ANYTHING, Authorizer, Requester
from klamm.common.security.principals import ANONYMOUS, PrincipalRules
from klamm.common.security.tokens import TokenError, TokenVerifier, bearer
from klamm.common.telemetry.logs import logger
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import records_pb2

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]

_log = logger(__name__)

BROKER_CONNECTIONS_MAX = 1_000
"""The most connections of registered brokers that are remembered; the oldest are forgotten."""

LOGGED_PRINCIPALS_MAX = 64
"""How many principals are logged when they are refused as nodes."""


class Action(NamedTuple):
    """An operation on a resource, which ACLs have to allow. Kafka's Action."""

    operation: AclOperation
    resource_type: AclResourceType = AclResourceType.CLUSTER
    name: str = CLUSTER
    shown_name: str = ""
    """The name to show in error messages instead, if the caller may not learn the real one."""

    def __str__(self) -> str:
        """For example `CREATE the topic orders`."""
        of_cluster = self.resource_type is AclResourceType.CLUSTER
        kind = self.resource_type.name.lower()
        named = "cluster" if of_cluster else f"{kind} {self.shown_name or self.name}"
        return f"{self.operation.name} the {named}"


ActionsOf = Callable[[Any, MetadataImage], Iterable[Action]]
"""A function that returns the actions of a request. The image has the names of topics given by
id."""

CLUSTER_ACTION = Action(AclOperation.CLUSTER_ACTION)
_ALTER = Action(AclOperation.ALTER)
_DESCRIBE = Action(AclOperation.DESCRIBE)


def _create_topics(request: admin.CreateTopicsRequest, _: MetadataImage) -> Iterable[Action]:
    return [_topic(AclOperation.CREATE, topic.name) for topic in request.topics]


def _delete_topics(request: admin.DeleteTopicsRequest, image: MetadataImage) -> Iterable[Action]:
    for row in request.topics:
        if row.HasField("name"):
            yield _topic(AclOperation.DELETE, row.name)
        elif len(row.topic_id) == _ID_BYTES:
            topic = image.topics.by_id.get(TopicId(UUID(bytes=row.topic_id)))
            if topic is not None:  # Otherwise the response says that there is no such topic.
                shown_name = format_uuid(topic.topic_id)
                yield _topic(AclOperation.DELETE, topic.name)._replace(shown_name=shown_name)


def _create_partitions(
    request: admin.CreatePartitionsRequest, _: MetadataImage
) -> Iterable[Action]:
    return [_topic(AclOperation.ALTER, topic.name) for topic in request.topics]


def _alter_configs(
    request: admin.IncrementalAlterConfigsRequest, _: MetadataImage
) -> Iterable[Action]:
    for resource in request.resources:
        if resource.resource_type == records_pb2.CONFIG_RESOURCE_TYPE_TOPIC:
            yield _topic(AclOperation.ALTER_CONFIGS, resource.resource_name)
        elif resource.resource_type == records_pb2.CONFIG_RESOURCE_TYPE_GROUP:
            yield Action(AclOperation.ALTER_CONFIGS, AclResourceType.GROUP, resource.resource_name)
        else:
            yield Action(AclOperation.ALTER_CONFIGS)


def _describe_topics(request: metadata.DescribeTopicsRequest, _: MetadataImage) -> Iterable[Action]:
    """The actions of DescribeTopics. DESCRIBE_CONFIGS is one, since the response has configs."""
    operations = (AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS)
    return [
        _topic(operation, name) for name in request.names or (ANYTHING,) for operation in operations
    ]


def _watch_partitions(
    request: metadata.WatchPartitionsRequest, _: MetadataImage
) -> Iterable[Action]:
    return [_topic(AclOperation.DESCRIBE, name) for name in request.topics or (ANYTHING,)]


def _topic(operation: AclOperation, name: str) -> Action:
    return Action(operation, AclResourceType.TOPIC, name)


METHODS: Mapping[str, tuple[Action, ...] | ActionsOf] = {
    "QuorumService/Vote": (CLUSTER_ACTION,),
    "QuorumService/BeginQuorumEpoch": (CLUSTER_ACTION,),
    "QuorumService/EndQuorumEpoch": (CLUSTER_ACTION,),
    "QuorumService/Fetch": (CLUSTER_ACTION,),
    "QuorumService/FetchSnapshot": (CLUSTER_ACTION,),
    "QuorumService/ReadIndex": (CLUSTER_ACTION,),
    "QuorumService/DescribeQuorum": (_DESCRIBE,),
    "ControllerService/RegisterBroker": (CLUSTER_ACTION,),
    "ControllerService/Session": (CLUSTER_ACTION,),
    "LivenessService/Locate": (CLUSTER_ACTION,),
    "LivenessService/Hold": (CLUSTER_ACTION,),
    "ControllerService/AlterPartition": (CLUSTER_ACTION,),
    "ControllerService/ReportLostReplicas": (CLUSTER_ACTION,),
    "ControllerService/AllocateProducerIds": (CLUSTER_ACTION,),
    "AdminService/CreateTopics": _create_topics,
    "AdminService/DeleteTopics": _delete_topics,
    "AdminService/CreatePartitions": _create_partitions,
    "AdminService/IncrementalAlterConfigs": _alter_configs,
    "AdminService/AlterClientQuotas": (Action(AclOperation.ALTER_CONFIGS),),
    "AdminService/ElectLeaders": (_ALTER,),
    "AdminService/AlterPartitionReassignments": (_ALTER,),
    "AdminService/TransferLeadership": (_ALTER,),
    "AdminService/ChangeVoters": (_ALTER,),
    "AdminService/UpdateFeatures": (_ALTER,),
    "AdminService/UnregisterBroker": (_ALTER,),
    "AdminService/AlterAcls": (_ALTER,),
    "AdminService/AlterUserScramCredentials": (_ALTER,),
    "MetadataService/FindController": (),
    "MetadataService/DescribeFeatures": (),
    "MetadataService/DescribeCluster": (_DESCRIBE,),
    "MetadataService/DescribeQuorum": (_DESCRIBE,),
    "MetadataService/ListBrokers": (_DESCRIBE,),
    "MetadataService/ListAcls": (_DESCRIBE,),
    "MetadataService/ListClientQuotas": (Action(AclOperation.DESCRIBE_CONFIGS),),
    "MetadataService/ListUsers": (_DESCRIBE,),
    "MetadataService/ListConfigs": (Action(AclOperation.DESCRIBE_CONFIGS),),
    "MetadataService/ListTopics": (_topic(AclOperation.DESCRIBE, ANYTHING),),
    "MetadataService/DescribeTopics": _describe_topics,
    "MetadataService/WatchPartitions": _watch_partitions,
    # These return the whole metadata, including SCRAM credentials.
    "MetadataService/Watch": (CLUSTER_ACTION,),
    "MetadataService/Backup": (CLUSTER_ACTION,),
}
"""The actions of each method of klamm.v1. (): anybody may call it."""

_ID_BYTES = 16
_PACKAGE = "/klamm.v1."
_BROKER_METHODS = frozenset(
    f"{_PACKAGE}ControllerService/{name}" for name in ("RegisterBroker", "Session")
)
_OF_ANY_CLUSTER = (f"{_PACKAGE}QuorumService/", f"{_PACKAGE}MetadataService/FindController")
"""The responses of these methods tell a broker that it has reached another cluster."""
_ERRORS = {
    AclResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    AclResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
}


class CallAuthorizer:
    """Authorizes the calls to one controller."""

    def __init__(
        self,
        rules: PrincipalRules,
        tokens: TokenVerifier | None,
        authorizer: Authorizer | None,
        image: Callable[[], MetadataImage],
        clock: Clock,
        cluster_id: str,
    ) -> None:
        """
        Args:
            rules: Map subjects of certificates to principals.
            tokens: Verifies bearer tokens; None: only certificates are used.
            authorizer: Checks ACLs; None: everything is allowed.
            image: Returns the latest metadata image.
            cluster_id: This controller's.
        """
        self._rules = rules
        self._tokens = tokens
        self._authorizer = authorizer
        self._image = image
        self._clock = clock
        self._own_agent = broker_agent(cluster_id)
        self._logged: set[str] = set()
        self._brokers: dict[str, None] = {}
        """Addresses of connections on which brokers have registered, the latest last. Only used
        without an authorizer."""

    async def check(self, method: str, context: "Context", request: Any) -> float | None:
        """Authorize a call by its first request. If the request has a `principal` field, that is
        correct afterwards.

        Returns:
            For how many seconds the caller's token is valid; None: there is no limit.

        Raises:
            ApiError: The caller may not do this, or its token is invalid.
            UnreachableError: It is a broker of another cluster, whose controller may have had this
                IP address before.
        """
        if not method.startswith(_PACKAGE):
            return None  # Health checks and reflection are open to all.
        if self._is_of_another_cluster(context) and not method.startswith(_OF_ANY_CLUSTER):
            raise UnreachableError("the controller at this address belongs to a different cluster")
        principal, valid_s = await self._principal(context)
        who = Requester(principal, _host(context.peer()))
        if hasattr(request, "principal"):
            if request.principal and self._is_node(who, context.peer()):
                return valid_s
            request.principal = who.principal
        if self._authorizer is None:
            if method in _BROKER_METHODS:
                self._remember_broker(context.peer())
            return valid_s
        actions = METHODS[method.removeprefix(_PACKAGE)]
        for action in actions(request, self._image()) if callable(actions) else actions:
            if not self._allows(who, action):
                self._refuse(who, action)
        return valid_s

    def _is_of_another_cluster(self, context: "Context") -> bool:
        agent = str(dict(context.invocation_metadata() or ()).get("user-agent")).partition(" ")[0]
        return agent.startswith(BROKER_AGENT) and agent != self._own_agent

    def _is_node(self, who: Requester, peer: str) -> bool:
        return (
            peer in self._brokers if self._authorizer is None else self._allows(who, CLUSTER_ACTION)
        )

    def _remember_broker(self, peer: str) -> None:
        self._brokers.pop(peer, None)
        self._brokers[peer] = None
        if len(self._brokers) > BROKER_CONNECTIONS_MAX:
            del self._brokers[next(iter(self._brokers))]

    def _refuse(self, who: Requester, action: Action) -> None:
        is_new = action == CLUSTER_ACTION and who.principal not in self._logged
        if is_new and len(self._logged) < LOGGED_PRINCIPALS_MAX:
            self._logged.add(who.principal)
            _log.warning(
                "rejected a request that only nodes may send; if the caller is a node, add it to "
                "super.users",
                principal=who.principal,
                host=who.host,
            )
        code = _ERRORS.get(action.resource_type, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        raise ApiError(
            code, f"{who.principal} is not authorized to {action}: no ACL allows it from {who.host}"
        )

    def _allows(self, who: Requester, action: Action) -> bool:
        if self._authorizer is None:
            return True
        if action.name == ANYTHING:
            allowed = self._authorizer.allows_all(who, *action[:2])
        else:
            allowed = self._authorizer.allows(who, *action[:3])
        if allowed:
            return True
        match action.operation:
            case AclOperation.CREATE:  # One ACL on the cluster is enough for all topics.
                return self._authorizer.allows(who, action.operation, AclResourceType.CLUSTER)
            case (
                AclOperation.DESCRIBE | AclOperation.DESCRIBE_CONFIGS
            ):  # Nodes read the whole metadata log.
                return self._authorizer.allows(who, *CLUSTER_ACTION[:3])
        return False

    async def _principal(self, context: "Context") -> tuple[str, float | None]:
        """Return the caller's principal, and for how many seconds it is valid (None: no limit)."""
        if self._tokens is not None:
            for key, value in context.invocation_metadata() or ():
                if key == "authorization":
                    try:
                        token = await self._tokens.verify(bearer(value))
                    except TokenError as error:
                        why = f"the token in {key} was rejected: {error}"
                        raise ApiError(ErrorCode.SASL_AUTHENTICATION_FAILED, why) from error
                    left_ms = token.expires_ms - self._clock.wall_ms()
                    return f"User:{token.user}", max(0, left_ms) / 1_000
        shown = context.auth_context().get("x509_pem_cert")
        return self._rules.principal(_subject(*shown)) if shown else ANONYMOUS, None


@lru_cache(1_024)
def _subject(certificate: bytes) -> str:
    from cryptography import x509

    return x509.load_pem_x509_certificate(certificate).subject.rfc4514_string()


def _host(peer: str) -> str:
    """The IP address in grpcio's `ipv4:127.0.0.1:4711` or `ipv6:%5B::1%5D:4711`."""
    address = urllib.parse.unquote(peer).partition(":")[2].rpartition(":")[0]
    return normal_address(address.strip("[]"))
