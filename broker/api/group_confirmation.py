"""Holds back a group coordinator's final errors and committed offsets until it has confirmed that
it is still the coordinator. See `broker.coordination.confirmation` for the rule."""

from asyncio import Future
from collections.abc import Awaitable, Callable
from typing import Any

from broker.api.context import AnyResponse, BrokerServices, Handler, RequestContext
from broker.coordination.confirmation import FINAL_GROUP_ERRORS
from broker.groups.group_partition import GroupPartition
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.results import error_finder


def with_confirmation(handle: Handler, also_final: frozenset[ErrorCode] = frozenset()) -> Handler:
    """Wrap the handler of a request with a `group_id`.

    Args:
        handle: It may raise an error for the whole request, or return errors in its response.
        also_final: Errors that are final for this API, in addition to FINAL_GROUP_ERRORS.
    """
    final_codes = FINAL_GROUP_ERRORS | also_final

    def is_final(context: RequestContext, response: AnyResponse) -> bool:
        codes = error_finder(context.api_key, context.api_version)(response)
        return not final_codes.isdisjoint(codes)

    def handle_and_confirm(
        services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        try:
            response = handle(services, context, request)
        except ApiError as error:
            if error.code not in final_codes:
                raise
            return _confirm_and_raise(services, context, request.group_id, error)
        if isinstance(response, Future):
            # The request was accepted, and waits for its commit or for the other members.
            return response
        if isinstance(response, Awaitable):
            return wait_and_confirm(services, context, request.group_id, response)
        if is_final(context, response):
            return _confirm_and_return(services, context, request.group_id, response)
        return response

    async def wait_and_confirm(
        services: BrokerServices,
        context: RequestContext,
        group_id: str,
        pending: Awaitable[AnyResponse],
    ) -> AnyResponse:
        try:
            response = await pending
        except ApiError as error:
            if error.code in final_codes:
                await confirm(services, context, group_id)
            raise
        if is_final(context, response):
            await confirm(services, context, group_id)
        return response

    return handle_and_confirm


async def confirm(services: BrokerServices, context: RequestContext, group_id: str) -> None:
    """Confirm that this broker coordinates the group, by committing a record.

    Raises:
        ApiError: As `LedPartitions.for_key` and `CoordinatedPartition.confirm`.
    """
    partition = services.groups.partitions.for_key(group_id)
    await _once_per_request(context, partition, partition.confirm)


async def confirm_read(services: BrokerServices, context: RequestContext, group_id: str) -> None:
    """Confirm that this broker coordinates the group, without a record (see `leader_proofs`).

    Raises:
        ApiError: As `confirm`.
    """
    proofs = services.replicas.leader_proofs
    coordinated = services.groups.partitions.for_key(group_id)
    partition = coordinated.partition
    since = context.connection.requested_at

    async def wait_for_proof() -> None:
        await proofs.wait([partition], since)
        if not proofs.is_proven(partition, since):
            why = f"this broker could not confirm that it still leads {partition.name}"
            is_replaced = partition.may_be_replaced
            code = ErrorCode.NOT_COORDINATOR if is_replaced else ErrorCode.COORDINATOR_NOT_AVAILABLE
            raise ApiError(code, why)

    if not proofs.is_proven(partition, since):
        await _once_per_request(context, coordinated, wait_for_proof)


async def _once_per_request(
    context: RequestContext, partition: GroupPartition, attempt: Callable[[], Awaitable[None]]
) -> None:
    """Let all pieces of a request share one attempt to confirm a partition, or a single request
    could cause thousands of writes.

    Raises:
        ApiError: The attempt failed, or one for another partition did. The pieces are handled one
            after the other, so their timeouts would otherwise add up.
    """
    results = context.connection.confirmations
    if results is None:
        results = {}
    if partition not in results:
        if any(results.values()):
            why = "this broker could not confirm that it coordinates an earlier group"
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, why)
        try:
            await attempt()
        except ApiError as error:
            results[partition] = error
        else:
            results[partition] = None
    if (failure := results[partition]) is not None:
        raise ApiError(failure.code, failure.message)


async def _confirm_and_return(
    services: BrokerServices, context: RequestContext, group_id: str, response: AnyResponse
) -> AnyResponse:
    await confirm(services, context, group_id)
    return response


async def _confirm_and_raise(
    services: BrokerServices, context: RequestContext, group_id: str, error: ApiError
) -> AnyResponse:
    await confirm(services, context, group_id)
    raise error
