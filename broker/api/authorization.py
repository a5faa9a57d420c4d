"""Enforces the ACLs that each API declares, and returns errors for whatever is denied.

    request ──▶ rule.whole ──denied──▶ an error for the whole request
            ──▶ rule.each: allowed elements are handled; the others get an error
    response ─▶ rule.hide

Metadata, Fetch, DescribeTopicPartitions, ListGroups and ListTransactions can return resources that
the request does not name, so their handlers check ACLs themselves. If no authorizer is configured,
nothing is checked.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, cast

from broker.api.context import AnyResponse, BrokerServices, RequestContext
from broker.api.declaration import DESCRIBE, Api, Caller, Rule
from broker.api.error_responses import error_response
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.access import CLUSTER, OPERATIONS, AclOperation, AclResourceType
from klamm.protocol.results import results_of
from klamm.security.acls import Authorizer

_EVERYTHING = {
    kind: sum(1 << operation for operation in allowed) for kind, allowed in OPERATIONS.items()
}


def is_authorized(
    services: BrokerServices,
    context: RequestContext,
    operation: AclOperation,
    kind: AclResourceType,
    name: str = CLUSTER,
) -> bool:
    """Whether the client has a permission, for handlers that check ACLs themselves."""
    authorizer = services.authorizer
    return authorizer is None or authorizer.allows(context.requester, operation, kind, name)


def operations(
    services: BrokerServices, context: RequestContext, kind: AclResourceType, name: str = CLUSTER
) -> int:
    """The authorized operations on a resource: bit n stands for operation n (KIP-430)."""
    authorizer = services.authorizer
    if authorizer is None:
        return _EVERYTHING[kind]
    return sum(1 << operation for operation in authorizer.allowed(context.requester, kind, name))


def cluster_operations(services: BrokerServices, context: RequestContext) -> int:
    """The authorized operations on the cluster; 0 if the client may not describe it."""
    if not is_authorized(services, context, DESCRIBE, AclResourceType.CLUSTER):
        return 0
    return operations(services, context, AclResourceType.CLUSTER)


def authorized(api: Api, authorizer: Authorizer) -> Api:
    """Wrap the API's handler so that it checks ACLs first."""
    rule = api.rule

    def check_and_handle(
        services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        caller = Caller(authorizer, context.requester, services, request, context.api_version)
        if rule.whole is not None and (code := rule.whole(caller, request)):
            raise ApiError(code, f"{context.principal} is not authorized")
        refused: list[Any] = []
        for name in rule.each:
            request, responses = _divide(caller, context, request, name, rule)
            refused += responses
        if refused and (rule.is_atomic or not any(getattr(request, name) for name in rule.each)):
            return _merge(context, refused)
        pending = api.handle(services, context, request)
        if not refused and rule.hide is None:
            return pending

        def whole(response: Any) -> AnyResponse:
            if rule.hide is not None:
                rule.hide(caller, request, response)
            return _merge(context, [response, *refused])

        return _when_done(pending, whole) if isinstance(pending, Awaitable) else whole(pending)

    return replace(api, handle=check_and_handle)


def _divide(
    caller: Caller, context: RequestContext, request: Any, name: str, rule: Rule
) -> tuple[Any, list[Any]]:
    """Split one of the request's arrays. Returns a request with only the allowed elements, and
    error responses for the rest."""
    by_code: dict[ErrorCode, list[Any]] = {}
    for element in getattr(request, name) or ():
        by_code.setdefault(rule.each[name](caller, element), []).append(element)
    allowed = by_code.pop(ErrorCode.NONE, [])
    if not by_code:
        return request, []
    if rule.is_atomic and allowed:
        by_code[ErrorCode.OPERATION_NOT_ATTEMPTED] = allowed
    responses = []
    for code, elements in by_code.items():
        rest = replace(request, **{name: elements})
        response: Any = error_response(context.api_key, context.api_version, rest, code)
        if response is None:  # Produce with acks=0: append nothing.
            raise ApiError(code, f"{context.principal} is not authorized")
        if hasattr(response, "error_code"):
            response.error_code = 0  # The request has not failed as a whole.
        responses.append(response)
    return replace(request, **{name: allowed}), responses


def _merge(context: RequestContext, responses: list[Any]) -> AnyResponse:
    """Add the results of all responses to the first one."""
    first, *others = responses
    results = results_of(context.api_key, context.api_version)
    for response in others:
        assert results is not None, "its elements were checked"
        getattr(first, results.results).extend(getattr(response, results.results))
    return cast("AnyResponse", first)


async def _when_done(
    response: Awaitable[AnyResponse], whole: Callable[[Any], AnyResponse]
) -> AnyResponse:
    return whole(await response)
