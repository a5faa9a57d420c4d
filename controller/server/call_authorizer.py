"""Authenticates the callers of gRPC methods, and checks whether ACLs allow the calls.

    token, or certificate ─▶ principal ─▶ METHODS: operations, resources ─▶ ACLs ─▶ service
        └ UNAUTHENTICATED                                                    └ PERMISSION_DENIED

Brokers forward client requests that they have already authorized. A request's `principal` field is
therefore trusted if the caller is a cluster node, and is otherwise overwritten with the caller's
own principal. A caller counts as a node if it is allowed CLUSTER_ACTION or, when there is no
authorizer, if it has registered or sent heartbeats as a broker on the same connection.

Except for super users, a call is authorized again if the ACLs change while it runs; see
`current_acls`. Special rules apply while the controller is starting; see `startup_acls`.

The required operations match Kafka's ControllerApis.
"""

import urllib.parse
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from controller.server.current_acls import CurrentAcls, must_catch_up_first
from controller.server.interceptor import Permit, user_agent
from controller.server.startup_acls import StartupAcls
from controller.server.voter_rights import VoterRights
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.ids import NodeId, TopicId, format_uuid
from klamm.common.request_limits import RESOURCES_MAX, TOPICS_MAX
from klamm.common.time_slices import TimeSlices
from klamm.config.listeners import normalize_address
from klamm.metadata.access import CLUSTER, AclOperation, AclResourceType
from klamm.metadata.image import MetadataImage
from klamm.rpc.channel import BROKER_AGENT, broker_agent
from klamm.rpc.status import BadRequestError
from klamm.security.acls import WILDCARD, Acls, Authorizer, Requester
from klamm.security.principals import ANONYMOUS, PrincipalRules, Principals
from klamm.security.subjects import Subject, subject_of
from klamm.security.tokens import TokenError, TokenVerifier, bearer
from klamm.telemetry.logs import logger
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import records_pb2

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]

_log = logger(__name__)

BROKER_CONNECTIONS_MAX = 1_000
"""Maximum number of broker connections to remember. The oldest is dropped first."""

LOGGED_PRINCIPALS_MAX = 64
"""Maximum number of principals to log for being denied CLUSTER_ACTION."""


class Action(NamedTuple):
    """An operation on a resource that the ACLs must allow, like Kafka's Action class."""

    operation: AclOperation
    resource_type: AclResourceType = AclResourceType.CLUSTER
    name: str = CLUSTER
    shown_name: str = ""
    """A replacement for `name` in error messages, if the caller may not learn the real name."""
    is_prefix: bool = False
    """If True, the action applies to every possible resource whose name starts with `name`."""

    def __str__(self) -> str:
        """Describe the action for an error message, for example `CREATE the topic orders`."""
        is_cluster = self.resource_type is AclResourceType.CLUSTER
        kind = self.resource_type.name.lower()
        resource = "cluster" if is_cluster else f"{kind} {self.shown_name or self.name}"
        return f"{self.operation.name} the {resource}{WILDCARD if self.is_prefix else ''}"


ActionsOf = Callable[[Any, MetadataImage], Iterable[Action]]
"""A function that returns the actions a request needs. It uses the image to resolve topic ids."""

CLUSTER_ACTION = Action(AclOperation.CLUSTER_ACTION)
_ALTER = Action(AclOperation.ALTER)
_DESCRIBE = Action(AclOperation.DESCRIBE)


def _create_topics(request: admin.CreateTopicsRequest, _: MetadataImage) -> Iterable[Action]:
    return [_topic(AclOperation.CREATE, topic.name) for topic in _items(request, "topics")]


def _delete_topics(request: admin.DeleteTopicsRequest, image: MetadataImage) -> Iterable[Action]:
    for reference in _items(request, "topics"):
        if reference.HasField("name"):
            yield _topic(AclOperation.DELETE, reference.name)
        elif len(reference.topic_id) == _ID_BYTES:
            topic = image.topics.by_id.get(TopicId(UUID(bytes=reference.topic_id)))
            if topic is not None:  # Otherwise the response says that there is no such topic.
                shown_name = format_uuid(topic.topic_id)
                yield _topic(AclOperation.DELETE, topic.name)._replace(shown_name=shown_name)


def _create_partitions(
    request: admin.CreatePartitionsRequest, _: MetadataImage
) -> Iterable[Action]:
    return [_topic(AclOperation.ALTER, topic.name) for topic in _items(request, "topics")]


def _alter_configs(
    request: admin.IncrementalAlterConfigsRequest, _: MetadataImage
) -> Iterable[Action]:
    for resource in _items(request, "resources", RESOURCES_MAX):
        if resource.resource_type == records_pb2.CONFIG_RESOURCE_TYPE_TOPIC:
            yield _topic(AclOperation.ALTER_CONFIGS, resource.resource_name)
        elif resource.resource_type == records_pb2.CONFIG_RESOURCE_TYPE_GROUP:
            yield Action(AclOperation.ALTER_CONFIGS, AclResourceType.GROUP, resource.resource_name)
        else:
            yield Action(AclOperation.ALTER_CONFIGS)


def _describe_topics(request: metadata.DescribeTopicsRequest, _: MetadataImage) -> Iterable[Action]:
    """Require DESCRIBE, and also DESCRIBE_CONFIGS because the response includes configs."""
    operations = (AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS)
    return _topics(operations, _items(request, "names"), request.name_prefix)


def _list_topics(request: metadata.ListTopicsRequest, _: MetadataImage) -> Iterable[Action]:
    return _topics([AclOperation.DESCRIBE], (), request.name_prefix)


def _watch_partitions(
    request: metadata.WatchPartitionsRequest, _: MetadataImage
) -> Iterable[Action]:
    operations = [AclOperation.DESCRIBE]
    if request.with_configs:
        operations.append(AclOperation.DESCRIBE_CONFIGS)
    return _topics(operations, _items(request, "topics"), request.name_prefix)


def _watch(request: metadata.WatchRequest, _: MetadataImage) -> Iterable[Action]:
    """A watch of ACLs alone needs the same right as ListAcls. Any other is for nodes, because the
    log has all the metadata, including SCRAM credentials."""
    is_only_acls = set(_items(request, "kinds")) == {"access_control_entry"}
    return [_DESCRIBE if is_only_acls else CLUSTER_ACTION]


def _topics(operations: Sequence[AclOperation], names: Sequence[str], prefix: str) -> list[Action]:
    """Return actions on the named topics or, if there are no names, on the whole prefix."""
    if names:
        distinct = dict.fromkeys(names)
        return [_topic(operation, name) for name in distinct for operation in operations]
    return [_topic(operation, prefix)._replace(is_prefix=True) for operation in operations]


def _items(request: Any, field: str, limit: int = TOPICS_MAX) -> Any:
    """Return a repeated field whose items are authorized one by one.

    The handler checks the same limit, but that would be too late: a request from a user without any
    ACL can contain a million items.

    Raises:
        BadRequestError: There are too many items.
    """
    items = getattr(request, field)
    if len(items) > limit:
        raise BadRequestError({field: f"at most {limit} items are allowed, got {len(items)}"})
    return items


def _topic(operation: AclOperation, name: str) -> Action:
    return Action(operation, AclResourceType.TOPIC, name)


METHODS: Mapping[str, tuple[Action, ...] | ActionsOf] = {
    "QuorumService/Vote": (CLUSTER_ACTION,),
    "QuorumService/BeginQuorumEpoch": (CLUSTER_ACTION,),
    "QuorumService/EndQuorumEpoch": (CLUSTER_ACTION,),
    "QuorumService/Fetch": (CLUSTER_ACTION,),
    "QuorumService/FetchSnapshot": (CLUSTER_ACTION,),
    "QuorumService/ReadIndex": (CLUSTER_ACTION,),
    "QuorumService/CheckIn": (CLUSTER_ACTION,),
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
    "AdminService/ChangeReplicationFactor": (_ALTER,),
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
    "MetadataService/ListConfigs": (
        Action(AclOperation.DESCRIBE_CONFIGS),
        Action(AclOperation.DESCRIBE_CONFIGS, AclResourceType.GROUP, "", is_prefix=True),
    ),
    "MetadataService/ListTopics": _list_topics,
    "MetadataService/DescribeTopics": _describe_topics,
    "MetadataService/WatchPartitions": _watch_partitions,
    "MetadataService/Watch": _watch,
    # This returns the whole metadata, including SCRAM credentials.
    "MetadataService/Backup": (CLUSTER_ACTION,),
}
"""The actions that each klamm.v1 method requires. An empty tuple means that anyone may call it."""

_ID_BYTES = 16
_PACKAGE = "/klamm.v1."
_BROKER_METHODS = frozenset(
    f"{_PACKAGE}ControllerService/{name}" for name in ("RegisterBroker", "Session")
)
_QUORUM = f"{_PACKAGE}QuorumService/"
_FETCH = f"{_QUORUM}Fetch"
_CROSS_CLUSTER_METHODS = (_QUORUM, f"{_PACKAGE}MetadataService/FindController")
"""Methods that even a broker from another cluster may call.

The response tells such a broker that it has reached the wrong cluster.
"""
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
        startup: StartupAcls | None = None,
        voters: VoterRights | None = None,
        current: CurrentAcls | None = None,
    ) -> None:
        """Create an authorizer for gRPC calls.

        Args:
            rules: Maps certificate subjects to principals.
            tokens: Verifies bearer tokens. If None, only certificates are used.
            authorizer: Checks ACLs. If None, everything is allowed.
            image: Returns the latest metadata image.
            cluster_id: The id of this controller's cluster.
            startup: Supplies ACLs until the controller catches up. None if it already has.
            voters: Tracks which principal each fetching controller authenticates as.
            current: Waits for newer ACLs. None if those of `authorizer` are never out of date.
        """
        self._current = current
        self._startup = startup
        self._voters = voters
        self._rules = rules
        self._tokens = tokens
        self._authorizer = authorizer
        self._image = image
        self._clock = clock
        self._own_agent = broker_agent(cluster_id)
        self._logged: set[str] = set()
        self._renewals = TimeSlices()
        """After an ACL change, hundreds of watches may each have a thousand topics to recheck."""
        self._brokers: dict[str, None] = {}
        """The peer addresses of broker connections, least recently used first. Tracked only if
        there is no authorizer."""

    async def check(self, method: str, context: "Context", request: Any) -> Permit | None:
        """Authorize a call based on its first request, and set the request's `principal` field.

        Returns a permit that says how long the call stays authorized, or None if there is no limit.

        Raises:
            ApiError: The caller is not authorized, or its token or certificate maps to no user.
            BadRequestError: The request names too many resources, or its consistency is invalid.
            UnreachableError: The ACLs are not loaded yet or may be out of date. Or the caller is a
                broker from a different cluster, perhaps because its controller used to have this
                IP address.
        """
        if not method.startswith(_PACKAGE):
            return None  # Health checks and reflection are open to all.
        if self._is_of_another_cluster(context) and not method.startswith(_CROSS_CLUSTER_METHODS):
            raise UnreachableError("the controller at this address belongs to a different cluster")
        user, valid_s = await self._principals(context)
        requester = Requester(user.principal, _host(context.peer()), user.former_principal)
        if self._authorizer is None:
            self._accept(method, request, requester, context.peer())
            return Permit(valid_s)
        permit = Permit(valid_s)
        if self._authorizer.is_super_user(requester):
            if hasattr(request, "principal"):
                request.principal = request.principal or requester.principal
        elif METHODS[method.removeprefix(_PACKAGE)]:
            permit = (await self._authorize(method, request, requester))._replace(valid_s=valid_s)
        if method == _FETCH and not request.observer and self._voters is not None:
            on_end = self._voters.add_stream(NodeId(request.caller.node_id), requester)
            permit = permit._replace(on_end=on_end)
        return permit

    def _accept(self, method: str, request: Any, requester: Requester, peer: str) -> None:
        """Accept a call on a cluster without an authorizer."""
        if hasattr(request, "principal") and not (request.principal and peer in self._brokers):
            request.principal = requester.principal
        if method in _BROKER_METHODS:
            self._remember_broker(peer)

    async def _authorize(self, method: str, request: Any, requester: Requester) -> Permit:
        """Check a call against the ACLs, and return a permit with which to repeat the check.

        Raises the same errors as `check`.
        """
        authorizer = await self._authorizer_for(method)
        if self._current is None:
            return self._permit(authorizer, method, request, requester)
        if not must_catch_up_first(method, request):
            with suppress(ApiError):  # The right may have been granted since.
                return self._permit(authorizer, method, request, requester)
        await self._current.catch_up(method, request)
        if callable(METHODS[method.removeprefix(_PACKAGE)]):
            await self._renewals.wait()
        return self._permit(authorizer, method, request, requester)

    def _permit(
        self, authorizer: Authorizer, method: str, request: Any, requester: Requester
    ) -> Permit:
        """Check a call against the ACLs as they are now. The request is unchanged if that fails.

        Raises:
            ApiError, BadRequestError: See `check`.
        """
        required = _required_actions(authorizer, method, request, requester)
        actions = _actions(required, request, self._image())
        checked_acls = self._check_all(authorizer, requester, actions)
        if hasattr(request, "principal"):
            _set_principal(authorizer, request, requester)

        async def renew() -> None:
            nonlocal checked_acls
            latest = await self._authorizer_for(method)
            if self._current is not None:
                await self._current.catch_up_with_stream(method)
            if latest.acls is not checked_acls and callable(required):
                await self._renewals.wait()
            if latest.acls is not checked_acls:
                checked_acls = self._check_all(latest, requester, actions)

        def check_rights(image: MetadataImage) -> None:
            # A newer image may resolve a topic id that was unknown, and so needed no right.
            if image.acls is not checked_acls or required is _delete_topics:
                image_authorizer = authorizer
                if self._current is not None and image.acls is not authorizer.acls:
                    image_authorizer = self._current.pending_authorizer(image)
                self._check_all(image_authorizer, requester, _actions(required, request, image))

        return Permit(renew=renew, check_rights=check_rights)

    async def _authorizer_for(self, method: str) -> Authorizer:
        """Return the authorizer that currently applies to this method.

        Raises:
            UnreachableError: The ACLs are not loaded yet.
        """
        assert self._authorizer is not None, "calls are authorized"
        if self._startup is not None and not self._startup.is_caught_up:
            if method.startswith(_QUORUM):
                return await self._startup.own_log_authorizer()
            await self._startup.wait_caught_up()
        return self._authorizer

    def _check_all(
        self, authorizer: Authorizer, requester: Requester, actions: Iterable[Action]
    ) -> Acls:
        """Check that every action is allowed, and return the ACLs that were used.

        Raises:
            ApiError: An action is not allowed.
        """
        for action in actions:
            if not _allows(authorizer, requester, action):
                self._refuse(requester, action)
        return authorizer.acls

    def _is_of_another_cluster(self, context: "Context") -> bool:
        agent = user_agent(context)
        return agent.startswith(BROKER_AGENT) and agent != self._own_agent

    def _remember_broker(self, peer: str) -> None:
        self._brokers.pop(peer, None)
        self._brokers[peer] = None
        if len(self._brokers) > BROKER_CONNECTIONS_MAX:
            del self._brokers[next(iter(self._brokers))]

    def _refuse(self, requester: Requester, action: Action) -> None:
        is_new = action == CLUSTER_ACTION and requester.principal not in self._logged
        if is_new and len(self._logged) < LOGGED_PRINCIPALS_MAX:
            self._logged.add(requester.principal)
            _log.warning(
                "rejected a request that only nodes may send; if the caller is a node, add it to "
                "super.users",
                principal=requester.principal,
                host=requester.host,
            )
        code = _ERRORS.get(action.resource_type, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        raise ApiError(
            code,
            f"{requester.principal} is not authorized to {action}: "
            f"no ACL allows it from {requester.host}",
        )

    async def _principals(self, context: "Context") -> tuple[Principals, float | None]:
        """Return the caller's names, and for how many seconds they are valid (None: no limit)."""
        if self._tokens is not None:
            for key, value in context.invocation_metadata() or ():
                if key == "authorization":
                    try:
                        token = await self._tokens.verify(bearer(value))
                    except TokenError as error:
                        why = f"the token in {key} was rejected: {error}"
                        raise ApiError(ErrorCode.SASL_AUTHENTICATION_FAILED, why) from error
                    left_ms = token.expires_ms - self._clock.wall_ms()
                    return Principals(f"User:{token.user}"), max(0, left_ms) / 1_000
        (certificate,) = context.auth_context().get("x509_pem_cert") or (b"",)
        return principals_of(self._rules, certificate), None


def principals_of(rules: PrincipalRules, certificate: bytes) -> Principals:
    """Return the user's names for the first certificate in PEM data, which may be empty.

    Raises the same errors as `PrincipalRules.principals`.
    """
    return rules.principals(_subject(certificate)) if certificate else Principals(ANONYMOUS)


def _required_actions(
    authorizer: Authorizer, method: str, request: Any, requester: Requester
) -> tuple[Action, ...] | ActionsOf:
    """Return what a call requires. A node needs no further right to forward a user's request."""
    if getattr(request, "principal", "") and _allows(authorizer, requester, CLUSTER_ACTION):
        return (CLUSTER_ACTION,)
    return METHODS[method.removeprefix(_PACKAGE)]


def _actions(
    required: tuple[Action, ...] | ActionsOf, request: Any, image: MetadataImage
) -> tuple[Action, ...]:
    return tuple(required(request, image)) if callable(required) else required


def _set_principal(authorizer: Authorizer, request: Any, requester: Requester) -> None:
    """Make the caller the author of a change, unless it is a node that names another user."""
    is_node = _allows(authorizer, requester, CLUSTER_ACTION)
    if not (is_node and request.principal):
        request.principal = requester.principal
    if not is_node and hasattr(request, "charge"):
        request.charge.strict = True  # There is no broker to throttle this caller.


def _allows(authorizer: Authorizer, requester: Requester, action: Action) -> bool:
    if action.is_prefix:
        allowed = authorizer.allows_all(requester, *action[:3])
    else:
        allowed = authorizer.allows(requester, *action[:3])
    if allowed:
        return True
    match action.operation:
        case AclOperation.CREATE:  # One ACL on the cluster is enough for all topics.
            return authorizer.allows(requester, action.operation, AclResourceType.CLUSTER)
        case AclOperation.DESCRIBE | AclOperation.DESCRIBE_CONFIGS:
            # Nodes may describe anything, since they can read the whole metadata log anyway.
            return authorizer.allows(requester, *CLUSTER_ACTION[:3])
    return False


@lru_cache(1_024)
def _subject(certificate: bytes) -> Subject:
    from cryptography import x509

    return subject_of(x509.load_pem_x509_certificate(certificate).subject)


def _host(peer: str) -> str:
    """Extract the IP address from a peer such as `ipv4:127.0.0.1:4711` or `ipv6:%5B::1%5D:4711`."""
    address = urllib.parse.unquote(peer).partition(":")[2].rpartition(":")[0]
    return normalize_address(address.strip("[]"))
