"""Declares an API's handler and required ACLs. Each handler module ends with a line such as:

    APIS = (Api(ApiKey.UPDATE_FEATURES, update, Rule(on_cluster(ALTER)), is_change=True),)

The required permissions follow Kafka's KafkaApis and AuthHelper.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from enum import Enum
from typing import Any

from broker.api.context import BrokerServices, Handler
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId
from klamm.metadata.access import CLUSTER, AclOperation, AclResourceType
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.schema import ZERO_UUID
from klamm.security.acls import Authorizer, Requester

ELEMENTS_AT_ONCE = 1_000
"""Handlers need up to 20 microseconds for an element."""

SLOW_ELEMENTS_AT_ONCE = 200
"""For handlers that run as tasks: dozens of these can begin in one iteration of the event loop."""

ALTER = AclOperation.ALTER
CREATE = AclOperation.CREATE
DELETE = AclOperation.DELETE
DESCRIBE = AclOperation.DESCRIBE
READ = AclOperation.READ
WRITE = AclOperation.WRITE
ALTER_CONFIGS = AclOperation.ALTER_CONFIGS
DESCRIBE_CONFIGS = AclOperation.DESCRIBE_CONFIGS
CLUSTER_ACTION = AclOperation.CLUSTER_ACTION

TOPIC = AclResourceType.TOPIC
GROUP = AclResourceType.GROUP
TRANSACTIONAL_ID = AclResourceType.TRANSACTIONAL_ID

_AUTHORIZATION_ERRORS = {
    TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    AclResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
}


@dataclass(frozen=True, slots=True)
class Caller:
    """A request, and the user whose permissions are checked."""

    authorizer: Authorizer
    requester: Requester
    services: BrokerServices
    request: Any
    api_version: int

    def check(
        self,
        operation: AclOperation,
        kind: AclResourceType = AclResourceType.CLUSTER,
        name: str = CLUSTER,
    ) -> ErrorCode:
        """Returns NONE, or the authorization error for this type of resource."""
        allowed = self.authorizer.allows(self.requester, operation, kind, name)
        return ErrorCode.NONE if allowed else _AUTHORIZATION_ERRORS[kind]


Check = Callable[[Caller, Any], ErrorCode]
"""Checks a request, or an element of it. Returns NONE if it is allowed."""

ResponseFilter = Callable[[Caller, Any, Any], None]
"""Removes whatever the user may not see from a response: (caller, request, response)."""


@dataclass(frozen=True, slots=True)
class Rule:
    """The permissions that a client needs. `Rule()` allows everything."""

    request_check: Check | None = None
    """Checks the whole request."""
    element_checks: Mapping[str, Check] = field(default_factory=dict)
    """A check for each element of an array, keyed by the array's field name. Each denied element
    gets its own error."""
    hide: ResponseFilter | None = None
    is_atomic: bool = False
    """Whether one denied element fails the whole request. The others then get
    OPERATION_NOT_ATTEMPTED."""


@dataclass(frozen=True, slots=True)
class Limit:
    """A limit on the total number of elements in some of a request's arrays."""

    maximum: int
    label: str
    """What the error message calls the elements."""
    arrays: Sequence[str]
    """The path of each array, such as `topics.partitions`."""
    code: ErrorCode = ErrorCode.INVALID_REQUEST

    def __post_init__(self) -> None:
        assert self.maximum >= ELEMENTS_AT_ONCE, "only long requests are counted"

    def check(self, request: object) -> None:
        """Count the elements of a request.

        Raises:
            ApiError: There are too many.
        """
        count = sum(len(_elements_at(request, path)) for path in self.arrays)
        if count > self.maximum:
            why = f"at most {self.maximum} {self.label} are allowed, got {count}"
            raise ApiError(self.code, why)


def _elements_at(request: object, path: str) -> list[object]:
    elements = [request]
    for name in path.split("."):
        elements = [inner for outer in elements for inner in getattr(outer, name) or ()]
    return elements


class Role(Enum):
    """The role that a broker needs in order to handle a request. Brokers without it respond with
    NOT_LEADER_OR_FOLLOWER or NOT_COORDINATOR."""

    ANY = 1
    LEADER = 2
    """Leader of the partitions in the request."""
    REPLICA = 3
    """Leader or follower of the partitions in the request."""
    GROUP_COORDINATOR = 4
    TRANSACTION_COORDINATOR = 5


@dataclass(frozen=True, slots=True)
class Api:
    key: ApiKey
    handle: Handler
    rule: Rule
    """The permissions that a client needs."""
    _: KW_ONLY
    role: Role = Role.ANY
    min_version: int = 0
    """Earlier versions are advertised, but answered with UNSUPPORTED_VERSION."""
    is_change: bool = False
    """Whether the next request on the connection must see this one's effect, even if the client has
    not waited for the response. Until it completes, only requests with the same key are handled."""
    is_exclusive: bool = False
    """For a change: whether even requests with the same key must wait until it completes."""
    is_divisible: bool = False
    """Whether each element of a request is answered independently. If so, a large request is
    handled in pieces, so that other clients do not have to wait. An API that is not divisible must
    have `limits`, wait for `TimeSlices` in its handler, or be very cheap per element."""
    resource_of: Callable[[Any], Hashable] | None = None
    """For an API about topics, configs or the like: what an element is about. A request that is too
    large for one call to the controller is then handled in pieces; see `split_by_resource`."""
    costly_array: str | None = None
    """For a divisible API: the outermost array, if the work per element grows with the stored
    state, such as the size of a group. Each of its elements is then handled as a separate piece."""
    limits: Sequence[Limit] = ()
    """A request that exceeds one is rejected before its elements are authorized or handled."""
    elements_at_once: int = ELEMENTS_AT_ONCE
    """A request with more array elements than this counts as long, and is decoded in a thread."""
    merges_repetitions: bool = False
    """Whether a repeated element gets only one result, because results can be large."""
    has_large_responses: bool = False
    """Whether even a small request can have a large response, which is then encoded in a thread."""

    def check_limits(self, request: object) -> None:
        """Check a request, or a piece of it if it is handled in pieces.

        Raises:
            ApiError: It exceeds one of the `limits`.
        """
        for limit in self.limits:
            limit.check(request)


def on_cluster(operation: AclOperation) -> Check:
    return lambda caller, _: caller.check(operation)


def on_field(operation: AclOperation, kind: AclResourceType, name: str) -> Check:
    """Check the resource whose name is in a field; allowed if the field is null."""

    def check(caller: Caller, message: Any) -> ErrorCode:
        value = getattr(message, name)
        return ErrorCode.NONE if value is None else caller.check(operation, kind, value)

    return check


def on_name(operation: AclOperation, kind: AclResourceType) -> Check:
    """Check the resource whose name is the element itself."""
    return lambda caller, name: caller.check(operation, kind, name)


def on_topic(operation: AclOperation) -> Check:
    """Check a topic by name or id."""

    def check(caller: Caller, topic: Any) -> ErrorCode:
        topic_id = getattr(topic, "topic_id", ZERO_UUID)
        if topic_id == ZERO_UUID:
            return caller.check(operation, TOPIC, topic.name or "")
        topic_image = caller.services.image.topics.by_id.get(TopicId(topic_id))
        if topic_image is None:
            return ErrorCode.UNKNOWN_TOPIC_ID
        return caller.check(operation, TOPIC, topic_image.name)

    return check


def on_config(operation: AclOperation) -> Check:
    """Check a topic, a group, or the cluster, by the type of resource that has the configs."""

    def check(caller: Caller, resource: Any) -> ErrorCode:
        if resource.resource_type == ResourceType.TOPIC:
            return caller.check(operation, TOPIC, resource.resource_name)
        if resource.resource_type == ResourceType.GROUP:
            return caller.check(operation, GROUP, resource.resource_name)
        return caller.check(operation)

    return check


def hide_unauthorized(
    operation: AclOperation, kind: AclResourceType, results: str, name: str
) -> ResponseFilter:
    """Remove the results that the user may not see. `name` is the field that names the resource."""

    def hide(caller: Caller, _: object, response: Any) -> None:
        entries = getattr(response, results)
        entries[:] = [
            entry for entry in entries if not caller.check(operation, kind, getattr(entry, name))
        ]

    return hide
