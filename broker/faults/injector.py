"""Injects faults into client requests, for tests (see `klamm.faults`).

    request ─▶ cut off? ─▶ authorized? ─▶ faults of the request ─▶ handler ─▶ faults of the response
                 waits                      error, lost, held, late              lost, held, late

Faults affect only the partitions, groups and transactions that this broker leads or coordinates.
For the others, clients get NOT_LEADER_OR_FOLLOWER or NOT_COORDINATOR as usual, though a slow broker
delays these responses too. Unless a test is injecting faults or recording requests, the broker
calls its handlers directly, so fault injection costs nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import UUID

from broker.api.authorization import with_authorization
from broker.api.context import AnyResponse, BrokerServices, Encoded, Handler, RequestContext
from broker.api.declaration import Api, Role
from broker.api.error_responses import error_response
from broker.api.produce import gap_key
from broker.api.served import APIS
from broker.faults import logs
from broker.faults.affected import affected_partitions, fetched_selector_values, topic_name
from broker.faults.link import FaultLink, ListUnfinished, OnAdvance
from broker.faults.reads import Reads
from broker.faults.responses import has_error, keep_innermost_errors, merge
from broker.faults.sessions import SESSION_APIS, Sessions
from broker.fetch.session import FINAL_EPOCH, INITIAL_EPOCH
from broker.listener.dispatch import ConnectionFault
from broker.peers import sending_broker
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.ids import TopicId
from klamm.faults.fault import (
    APPLICATION_KILLED,
    LOG_OUTCOMES,
    OBSERVER,
    PRODUCTION_LOG,
    REQUEST_LATE,
    REQUEST_LOST,
    RESPONSE_LATE,
    RESPONSE_LOST,
    Fault,
)
from klamm.faults.matching import SELECTORS, Affects, SelectorValues, split_request
from klamm.faults.messages import SetFaults
from klamm.faults.recorded import AffectedPartition, RecordedRequest
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import decode_response
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from klamm.protocol.messages.produce import ProduceRequest
from klamm.protocol.results import results_of
from klamm.telemetry.logs import logger

log = logger(__name__)

CLIENTS = "clients"
"""Stands for all callers except other brokers."""

AffectedPartitions = list[AffectedPartition]
ResponseFaults = Mapping[int, tuple[Fault, AffectedPartitions]]
"""The faults that match a request, by number."""


class Faults:
    """The active faults. They replace handlers in the dispatcher's table."""

    def __init__(self, apis: MutableMapping[int, Api], services: BrokerServices) -> None:
        self._apis = apis
        self._original_apis = dict(apis)
        self._authorizer = services.authorizer
        self._sessions = Sessions(services)
        self._link = FaultLink(self.apply, self._sessions.carry_out)
        self._reads = Reads(self._link.send)
        self._cut_off_callers: tuple[str, ...] = ()
        self._cut_off_changed = asyncio.Event()

    async def connect(
        self, socket: str, node: str, advance: OnAdvance, list_unfinished: ListUnfinished
    ) -> None:
        """Connect to the `FaultService`, and carry out its commands from now on; see
        `FaultLink.connect`. If the service does not respond, the broker runs without faults."""
        try:
            await self._link.connect(socket, node, advance, list_unfinished)
        except OSError as error:
            log.warning("fault injection is unavailable", socket=socket, reason=str(error))

    def apply(self, command: SetFaults) -> None:
        """Replace the active faults, wrapping the affected handlers and restoring the others."""
        self._cut_off_callers = command.cut
        self._cut_off_changed.set()
        self._cut_off_changed = asyncio.Event()
        if not command.watches_sessions:
            self._sessions.forget()
        for key, api in self._original_apis.items():
            api_faults = {
                number: fault
                for number, fault in command.faults.items()
                if fault.api in (None, api.key.title)
                and (fault.then != PRODUCTION_LOG or api.key in logs.APIS)
            }
            if api_faults or command.is_recording:
                api = APIS[key]
                if api_faults:
                    api = _FaultyApi(api, api_faults, self._link).declaration
                if command.is_recording:
                    api = replace(api, handle=partial(self._handle_and_record, api))
                api = api if self._authorizer is None else with_authorization(api, self._authorizer)
            if command.notices_reads and api.key is ApiKey.FETCH:
                api = replace(api, handle=partial(self._handle_and_report_reads, api.handle))
            if command.watches_sessions and api.key in SESSION_APIS:
                api = replace(api, handle=partial(self._sessions.handle, api.handle))
            if command.cut:
                api = replace(api, handle=partial(self._handle_unless_cut_off, api.handle))
            self._apis[key] = api

    def _handle_and_record(
        self, api: Api, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        """Handle a request, and record it once it has a response. For the test's own observer, only
        Fetch is recorded, to show that the test has looked at a topic."""
        is_fetch = api.key is ApiKey.FETCH
        if not _is_from_application(context) and not (is_fetch and context.client_id == OBSERVER):
            return api.handle(services, context, request)
        if is_fetch and (rejection := _disable_fetch_session(request)):
            return rejection
        selector_values = _selector_values(services, context, api.role, request)
        response = api.handle(services, context, request)
        return (
            self._record(services, context, selector_values, response)
            if selector_values
            else response
        )

    async def _record(
        self,
        services: BrokerServices,
        context: RequestContext,
        selector_values: list[SelectorValues],
        response: AnyResponse | Awaitable[AnyResponse],
    ) -> AnyResponse:
        response = await _wait_for_response(response)
        has_succeeded = not has_error(response)
        if isinstance(response, FetchResponse):
            fetched_values = fetched_selector_values(services, response)
            selector_values = fetched_values or selector_values
            has_succeeded = bool(fetched_values)
        api = context.api_key.title
        client_id = context.client_id or ""
        self._link.send(RecordedRequest(api, client_id, selector_values, has_succeeded))
        return response

    def _handle_and_report_reads(
        self, handle: Handler, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        """Handle a Fetch request, and report the offsets at which the client begins to read."""
        if not _is_from_application(context):
            return handle(services, context, request)
        return self._reads.handle(handle, services, context, request)

    def _handle_unless_cut_off(
        self, handle: Handler, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        caller = sending_broker(context.client_id) or CLIENTS
        if caller not in self._cut_off_callers:
            return handle(services, context, request)
        return self._handle_when_reconnected(caller, partial(handle, services, context, request))

    async def _handle_when_reconnected(
        self, caller: str, handle: Callable[[], AnyResponse | Awaitable[AnyResponse]]
    ) -> AnyResponse:
        """Wait until the caller is no longer cut off, and then handle the request. As after a real
        network failure, a client that has given up by then gets no response."""
        while caller in self._cut_off_callers:
            await self._cut_off_changed.wait()
        return await _wait_for_response(handle())


class _FaultyApi:
    """An API, and the faults that can affect its requests."""

    def __init__(self, api: Api, faults: Mapping[int, Fault], link: FaultLink) -> None:
        self._api = api
        self._should_inject = link.should_inject
        self._request_faults = {
            n: fault for n, fault in faults.items() if not fault.affects_response
        }
        self._response_faults = {n: fault for n, fault in faults.items() if fault.affects_response}

    @property
    def declaration(self) -> Api:
        """The API with the wrapped handler. If a fault can hold a request, later requests of its
        connection wait, so that they do not overtake it."""
        can_hold_requests = bool(self._request_faults)
        return replace(
            self._api,
            handle=self._handle,
            is_change=self._api.is_change or can_hold_requests,
            is_exclusive=self._api.is_exclusive or can_hold_requests,
        )

    def _handle(
        self, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        if not _is_from_application(context):
            return self._api.handle(services, context, request)
        if self._api.key is ApiKey.FETCH and (rejection := _disable_fetch_session(request)):
            return rejection
        for fault in self._request_faults.values():
            if self._split_by_fault(services, context, request, fault)[0] is not None:
                # As in Apache Kafka, a request is handled even if its client has disconnected.
                return asyncio.shield(self._handle_faulty(services, context, request))
        return self._handle_with_response_faults(services, context, request)

    async def _handle_faulty(
        self, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse:
        """Apply the request faults, oldest first, and handle whatever part of the request they have
        not rejected."""
        error_responses: list[Any] = []
        rejected_parts: list[tuple[Any, ErrorCode]] = []
        needing_markers: list[SelectorValues] = []
        whole_request = request
        for number, fault in self._request_faults.items():
            affected_part, rest = self._split_by_fault(services, context, request, fault)
            if affected_part is None or _has_delayed(context, number, fault):
                continue
            partitions = self._affected_partitions(services, context, affected_part, fault)
            if not await self._should_inject(number, partitions, _group_id(request)):
                continue
            if fault.then in (REQUEST_LOST, APPLICATION_KILLED):
                raise self._connection_fault(fault)
            if fault.then in LOG_OUTCOMES:
                selector_values = _selector_values(services, context, self._api.role, affected_part)
                needing_markers += await logs.apply_outcome(
                    services, context, affected_part, selector_values, fault.then
                )
            if fault.error is not None:
                error_responses.append(self._error_response(context, affected_part, fault))
                rejected_parts.append((affected_part, fault.error))
                request = rest
                if request is None:
                    break
        response: AnyResponse
        if request is None:
            response = error_responses.pop(0)
            faults = self._response_faults_of(services, context, whole_request)
            await self._delay_error(_group_id(whole_request), faults)
        else:
            if error_responses and self._api.key is ApiKey.FETCH:
                request.max_wait_ms = 0  # Return errors immediately.
            response = await _wait_for_response(
                self._handle_with_response_faults(services, context, request)
            )
        logs.append_markers(services, needing_markers)
        key = context.api_key
        version = context.api_version
        for affected_part, code in rejected_parts:
            if key is ApiKey.PRODUCE:
                _keep_from_being_overtaken(services, context, affected_part, code)
        if error_responses and isinstance(response, Encoded):
            response = decode_response(
                key, version, memoryview(b"".join(map(bytes, response.body)))
            )
        for rejection in error_responses:
            results = results_of(key, version)
            assert results is not None, "the request was divided"
            merge(results, response, rejection)
        return response

    def _handle_with_response_faults(
        self, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        """Handle a request, and apply the response faults."""
        faults = self._response_faults_of(services, context, request)
        if not faults:
            return self._api.handle(services, context, request)
        try:
            response = self._api.handle(services, context, request)
        except KlammError as error:
            return self._fail_after_delay(context, request, error, faults)
        return self._apply_response_faults(services, context, request, response, faults)

    def _response_faults_of(
        self, services: BrokerServices, context: RequestContext, request: Any
    ) -> ResponseFaults:
        return {
            number: (fault, self._affected_partitions(services, context, affected_part, fault))
            for number, fault in self._response_faults.items()
            if (affected_part := self._split_by_fault(services, context, request, fault)[0])
            is not None
            and not _has_delayed(context, number, fault)
        }

    async def _delay_error(self, group: str, faults: ResponseFaults) -> None:
        """Apply the faults that affect a response with an error."""
        for number, (fault, partitions) in faults.items():
            if fault.affects_errors:
                await self._should_inject(number, partitions, group)

    async def _fail_after_delay(
        self, context: RequestContext, request: Any, error: KlammError, faults: ResponseFaults
    ) -> AnyResponse:
        """Respond to a request whose handler has raised an error. The dispatcher could not do that
        for Produce, because it drops a request with records while the handler waits."""
        await self._delay_error(_group_id(request), faults)
        if isinstance(error, ApiError):
            key = context.api_key
            response = error_response(key, context.api_version, request, error.code, error.message)
            if response is not None:
                return response
        raise error

    async def _apply_response_faults(
        self,
        services: BrokerServices,
        context: RequestContext,
        request: Any,
        response: AnyResponse | Awaitable[AnyResponse],
        faults: ResponseFaults,
    ) -> AnyResponse:
        """Apply the response faults. A consumer's Fetch counts only if it returned records."""
        group = _group_id(request)
        try:
            response = await _wait_for_response(response)
        except KlammError as error:
            return await self._fail_after_delay(context, request, error, faults)
        if has_error(response):
            await self._delay_error(group, faults)
            return response
        for number, (fault, partitions) in faults.items():
            topics: tuple[str, ...] = ()
            if fault.affects_consumers and isinstance(response, FetchResponse):
                selector_values = fetched_selector_values(services, response)
                topics = tuple(
                    {values["topic"] for values in selector_values if _selects(fault, values)}
                )
                if not topics:
                    continue
            is_injected = await self._should_inject(number, partitions, group, topics)
            if is_injected and fault.then == RESPONSE_LOST:
                raise self._connection_fault(fault)
        return response

    @staticmethod
    def _affected_partitions(
        services: BrokerServices, context: RequestContext, affected_part: Any, fault: Fault
    ) -> AffectedPartitions:
        """The records or offsets that the affected part of a request would write. Empty for a fault
        with `times=None`, which can affect any number of requests."""
        if fault.times is None:
            return []
        return affected_partitions(services, context, affected_part, fault.then)

    def _split_by_fault(
        self, services: BrokerServices, context: RequestContext, request: Any, fault: Fault
    ) -> tuple[Any, Any]:
        """The part of a request that a fault affects, and the rest; see
        `matching.split_request`."""
        if fault.client_id not in (None, context.client_id):
            return None, request

        def is_affected(values: SelectorValues) -> bool:
            return _selects(fault, values) and (
                fault.is_slowness or _has_role(services, self._api.role, values)
            )

        return _split_request(services, context, request, is_affected)

    def _error_response(self, context: RequestContext, request: Any, fault: Fault) -> Any:
        """The response to a request, or a part of one, with the fault's error."""
        key = context.api_key
        version = context.api_version
        code = fault.error
        assert code is not None, "it has one"
        response = error_response(key, version, request, code, "a test injected this error")
        if response is None:  # Produce with acks=0
            raise self._connection_fault(fault)
        if self._api.role in (Role.LEADER, Role.REPLICA) or (fault.topic, fault.partition) != (
            None,
            None,
        ):
            keep_innermost_errors(results_of(key, version), response)
        return response

    def _connection_fault(self, fault: Fault) -> ConnectionFault:
        return ConnectionFault("fault", self._api.key.title, f"a test injected {fault}")


def _has_delayed(context: RequestContext, number: int, fault: Fault) -> bool:
    """Whether this fault has delayed an earlier piece of the request. The delays of hundreds of
    pieces must not add up."""
    numbers = context.connection.delaying_faults
    if numbers is None or fault.then not in (REQUEST_LATE, RESPONSE_LATE):
        return False
    has_delayed = number in numbers
    numbers.add(number)
    return has_delayed


def _keep_from_being_overtaken(
    services: BrokerServices, context: RequestContext, request: ProduceRequest, code: ErrorCode
) -> None:
    """Keep later batches from overtaking a request that a fault has rejected with `code`; see
    `broker.replica.sequence_gaps` and `broker.api.in_flight`."""
    for topic in request.topic_data:
        if name := topic_name(services, topic.name, topic.topic_id):
            for partition_data in topic.partition_data:
                partition = services.replicas.partition(name, partition_data.index)
                if partition is not None and partition_data.records:
                    key = gap_key(partition, partition_data.records)
                    services.replicas.sequence_gaps.on_batch(*key, context.connection.accepted_at)
                if code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
                    context.connection.in_flight.on_refused(name, partition_data.index)


def _selects(fault: Fault, values: SelectorValues) -> bool:
    return all(getattr(fault, name) in (None, values.get(name)) for name in SELECTORS)


def _group_id(request: Any) -> str:
    return getattr(request, "group_id", None) or ""


def _disable_fetch_session(request: FetchRequest) -> FetchResponse | None:
    """Keep a client from using a fetch session, whose requests and responses would omit partitions.
    Returns an error response if the request is already part of a session."""
    if request.session_epoch > INITIAL_EPOCH:
        return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    request.session_epoch = FINAL_EPOCH
    return None


def _selector_values(
    services: BrokerServices, context: RequestContext, role: Role, request: Any
) -> list[SelectorValues]:
    """A request's partitions, groups and transactional ids for which this broker has `role`."""
    selector_values: list[SelectorValues] = []

    def collect(values: SelectorValues) -> bool:
        if _has_role(services, role, values):
            selector_values.append(values)
        return False

    _split_request(services, context, request, collect)
    return selector_values


def _is_from_application(context: RequestContext) -> bool:
    """Whether the request comes from an application, rather than a broker or a test's observer."""
    return context.client_id != OBSERVER and sending_broker(context.client_id) is None


def _split_request(
    services: BrokerServices, context: RequestContext, request: Any, affects: Affects
) -> tuple[Any, Any]:
    """Like `matching.split_request`, but `affects` gets topic names even if the request uses topic
    ids."""

    def affects_by_name(values: SelectorValues) -> bool:
        topic = values.get("topic")
        if isinstance(topic, UUID):
            topic_image = services.image.topics.by_id.get(TopicId(topic))
            values = {**values, "topic": topic_image and topic_image.name}
        return affects(values)

    return split_request(results_of(context.api_key, context.api_version), request, affects_by_name)


async def _wait_for_response(response: AnyResponse | Awaitable[AnyResponse]) -> AnyResponse:
    return await response if isinstance(response, Awaitable) else response


def _has_role(services: BrokerServices, role: Role, values: SelectorValues) -> bool:
    """Whether this broker has `role` for the partition, group or transactional id in `values`."""
    try:
        match role:
            case Role.LEADER if "partition" in values:
                partition = services.replicas.partition(values["topic"], values["partition"])
                return partition is not None and partition.leader is not None
            case Role.REPLICA if "partition" in values:
                return services.replicas.partition(values["topic"], values["partition"]) is not None
            case Role.GROUP_COORDINATOR if "group" in values:
                services.groups.partitions.for_key(values["group"])
            case Role.TRANSACTION_COORDINATOR if "transactional_id" in values:
                services.transactions.coordinator.partitions.for_key(values["transactional_id"])
    except ApiError:
        return False
    return True
