"""Enforces the ACLs that each API declares, and returns errors for whatever is denied.

    request ──▶ rule.request_check ──denied──▶ an error for the whole request
            ──▶ rule.element_checks: allowed elements are handled; the others get an error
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

_ALL_OPERATIONS = {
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


def authorized_operations(
    services: BrokerServices, context: RequestContext, kind: AclResourceType, name: str = CLUSTER
) -> int:
    """The authorized operations on a resource: bit n stands for operation n (KIP-430)."""
    authorizer = services.authorizer
    if authorizer is None:
        return _ALL_OPERATIONS[kind]
    return sum(1 << operation for operation in authorizer.allowed(context.requester, kind, name))


def cluster_operations(services: BrokerServices, context: RequestContext) -> int:
    """The authorized operations on the cluster; 0 if the client may not describe it."""
    if not is_authorized(services, context, DESCRIBE, AclResourceType.CLUSTER):
        return 0
    return authorized_operations(services, context, AclResourceType.CLUSTER)


def with_authorization(api: Api, authorizer: Authorizer) -> Api:
    """Wrap the API's handler so that it checks ACLs first."""
    rule = api.rule

    def check_and_handle(
        services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        caller = Caller(authorizer, context.requester, services, request, context.api_version)
        if rule.request_check is not None and (code := rule.request_check(caller, request)):
            raise ApiError(code, f"{context.principal} is not authorized")
        denied_responses: list[Any] = []
        for name in rule.element_checks:
            request, responses = _split_denied(caller, context, request, name, rule)
            denied_responses += responses
        if denied_responses and (
            rule.is_atomic or not any(getattr(request, name) for name in rule.element_checks)
        ):
            return _merge(context, denied_responses)
        pending = api.handle(services, context, request)
        if not denied_responses and rule.hide is None:
            return pending

        def finish(response: Any) -> AnyResponse:
            if rule.hide is not None:
                rule.hide(caller, request, response)
            return _merge(context, [response, *denied_responses])

        return _when_done(pending, finish) if isinstance(pending, Awaitable) else finish(pending)

    return replace(api, handle=check_and_handle)


def _split_denied(
    caller: Caller, context: RequestContext, request: Any, name: str, rule: Rule
) -> tuple[Any, list[Any]]:
    """Split one of the request's arrays. Returns a request with only the allowed elements, and
    error responses for the rest."""
    by_code: dict[ErrorCode, list[Any]] = {}
    for element in getattr(request, name) or ():
        by_code.setdefault(rule.element_checks[name](caller, element), []).append(element)
    allowed = by_code.pop(ErrorCode.NONE, [])
    if not by_code:
        return request, []
    if rule.is_atomic and allowed:
        by_code[ErrorCode.OPERATION_NOT_ATTEMPTED] = allowed
    responses = []
    for code, elements in by_code.items():
        denied_request = replace(request, **{name: elements})
        response: Any = error_response(context.api_key, context.api_version, denied_request, code)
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
    response: Awaitable[AnyResponse], finish: Callable[[Any], AnyResponse]
) -> AnyResponse:
    return finish(await response)
