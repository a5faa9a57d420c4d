"""ShareFetch (key 78) and ShareAcknowledge (key 79).

Members of a share group use these APIs to acquire records from a partition's leader, and then to
accept, release or reject them.

    acknowledge ─▶ read ─▶ enough bytes, or no time left? ─▶ acquire ─▶ respond
                    ▲             │ no
                    └── wait for records, or until others release theirs

Source: KIP-932, KIP-1206, KIP-1222.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID
from zlib import crc32

from broker.api import stale_leader
from broker.api.authorization import is_authorized
from broker.api.context import BrokerServices, RequestContext, RespondAndClose
from broker.api.declaration import GROUP, READ, TOPIC, Api, Role, Rule, on_field
from broker.api.leaders import LeaderHints
from broker.replica.purgatory import ParkedFetch
from broker.shares.deliveries import Acknowledgement, AcknowledgeType, AcquireLimits
from broker.shares.selection import FetchBudget, Selection
from broker.shares.sessions import FINAL_EPOCH, INITIAL_EPOCH, MemberKey, ShareSession
from broker.shares.share_partition import SharePartition
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId, TopicIdPartition
from klamm.metadata.quotas import CONSUMER_BYTE_RATE, client_of
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import share_acknowledge as acknowledging
from klamm.protocol.messages import share_fetch as fetching

RENEW_VERSION = 2
"""From this version on, members can renew their locks."""

RECORD_LIMIT_MODE = 1
"""Kafka's number for the acquire mode in which a member never gets more than `max_records`."""

MEMBER_ID_CHARACTERS_MAX = 36

WAIT_MS_MAX = 60_000

PARTITION_BYTES_MAX = 1024 * 1024
"""The most bytes that a member gets from one partition at a time, unless a single batch is larger.
They stay in memory until they are sent."""

BATCHES_MAX = 2_000
"""Limit for the batches that a fetch examines in one step of the event loop."""

LOADS_MAX = 4
"""The maximum number of partitions that a fetch loads from disk at a time, since each may fill the
response. The others keep their place in the queue."""

Errors = dict[TopicIdPartition, ApiError | None]
"""The outcome of each partition's acknowledgements. None means that they are stored."""


async def fetch(
    services: BrokerServices, context: RequestContext, request: fetching.ShareFetchRequest
) -> fetching.ShareFetchResponse:
    """Acknowledge records, and acquire others.

    Raises:
        RespondAndClose: There are no records, and the member should ask another broker.
    """
    member = _member(request)
    by_partition = _acknowledgements_of(request)
    shares = services.shares
    _check_renewal(context, request)
    session = await _resolve_session(services, context, request, member, by_partition)
    # Acknowledge before acquiring, or an acknowledgement could apply to a record that the member is
    # only now receiving.
    acknowledge_task = _acknowledge(services, context, request, member, by_partition)
    share_fetch = _Fetch(services, context, request, session)
    results = await share_fetch.results()
    for key, error in (await acknowledge_task).items():
        result = results.setdefault(key, fetching.PartitionData(partition_index=key[1]))
        if error is not None:
            result.acknowledge_error_code = error.code
            result.acknowledge_error_message = error.message
    if request.share_session_epoch == FINAL_EPOCH:
        _end_session(services, session)
    hints = LeaderHints(services.image, context.listener, services.node_id)
    response = fetching.ShareFetchResponse(
        throttle_time_ms=share_fetch.throttle_ms,
        acquisition_lock_timeout_ms=shares.limits(member[0]).lock_ms,
        responses=[
            fetching.ShareFetchableTopicResponse(topic_id=topic_id, partitions=partitions)
            for topic_id, partitions in _by_topic(services, hints, results).items()
        ],
        node_endpoints=[
            fetching.NodeEndpoint(node_id=node.id, host=node.host, port=node.port, rack=node.rack)
            for node in hints.endpoints()
        ],
    )
    replicas = services.replicas
    is_idle = not replicas.session.in_session and not any(
        result.records for result in results.values()
    )
    if is_idle and stale_leader.may_have_lost_leadership(replicas, session.partitions):
        raise RespondAndClose(response)
    return response


async def _resolve_session(
    services: BrokerServices,
    context: RequestContext,
    request: fetching.ShareFetchRequest,
    member: MemberKey,
    by_partition: Mapping[TopicIdPartition, Sequence[Acknowledgement]],
) -> ShareSession:
    """Return the fetch's share session, after adding and removing the requested partitions.

    Raises:
        ApiError.
    """
    shares = services.shares
    epoch = request.share_session_epoch
    if epoch == INITIAL_EPOCH:
        if any(by_partition.values()):
            why = "A request that begins a share session cannot acknowledge records."
            raise ApiError(ErrorCode.INVALID_REQUEST, why)
        try:
            session = shares.begin_session(member, context.client_id or "", by_partition)
        except ApiError:  # Otherwise, the client would retry immediately.
            await asyncio.sleep(min(request.max_wait_ms, WAIT_MS_MAX) / 1_000)
            raise
        connection = context.connection
        session.connection = connection
        connection.on_closed[shares] = lambda: shares.end_sessions_of(connection)
        return session
    session = shares.sessions.advance(member, epoch)
    if epoch != FINAL_EPOCH:
        shares.sessions.add(session, by_partition)
        for topic in request.forgotten_topics_data:
            for index in topic.partitions:
                shares.remove_from_session(session, (topic.topic_id, index))
    return session


def _end_session(services: BrokerServices, session: ShareSession) -> None:
    """End the session, unless the member has started a new one while its last request waited."""
    if services.shares.sessions.is_open(session):
        services.shares.end_session(session.member)


async def acknowledge(
    services: BrokerServices,
    context: RequestContext,
    request: acknowledging.ShareAcknowledgeRequest,
) -> acknowledging.ShareAcknowledgeResponse:
    """Acknowledge records."""
    member = _member(request)
    epoch = request.share_session_epoch
    if epoch == INITIAL_EPOCH:
        why = "ShareAcknowledge cannot begin a share session."
        raise ApiError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, why)
    shares = services.shares
    session = shares.sessions.advance(member, epoch)
    errors = await _acknowledge(services, context, request, member, _acknowledgements_of(request))
    if epoch == FINAL_EPOCH:
        _end_session(services, session)
    results = {
        key: acknowledging.PartitionData(
            partition_index=key[1],
            error_code=ErrorCode.NONE if error is None else error.code,
            error_message=None if error is None else error.message,
        )
        for key, error in errors.items()
    }
    hints = LeaderHints(services.image, context.listener, services.node_id)
    return acknowledging.ShareAcknowledgeResponse(
        acquisition_lock_timeout_ms=shares.limits(member[0]).lock_ms,
        responses=[
            acknowledging.ShareAcknowledgeTopicResponse(topic_id=topic_id, partitions=partitions)
            for topic_id, partitions in _by_topic(services, hints, results).items()
        ],
        node_endpoints=[
            acknowledging.NodeEndpoint(
                node_id=node.id, host=node.host, port=node.port, rack=node.rack
            )
            for node in hints.endpoints()
        ],
    )


# Shared by both requests.

Request = fetching.ShareFetchRequest | acknowledging.ShareAcknowledgeRequest


def _member(request: Request) -> MemberKey:
    """The member that has sent the request.

    Raises:
        ApiError: INVALID_REQUEST.
    """
    if request.group_id is None:
        raise ApiError(ErrorCode.INVALID_REQUEST, "Invalid group id in the request.")
    if not request.member_id or len(request.member_id) > MEMBER_ID_CHARACTERS_MAX:
        raise ApiError(ErrorCode.INVALID_REQUEST, "Invalid member id in the request.")
    return request.group_id, request.member_id


def _check_renewal(context: RequestContext, request: fetching.ShareFetchRequest) -> None:
    """A request that renews locks must not fetch.

    Raises:
        ApiError: INVALID_REQUEST.
    """
    if context.api_version >= RENEW_VERSION and request.is_renew_ack:
        limits = {
            "maxBytes": request.max_bytes,
            "minBytes": request.min_bytes,
            "maxRecords": request.max_records,
            "maxWaitMs": request.max_wait_ms,
        }
        violations = "".join(
            f"{name} must be set to 0, " for name, value in limits.items() if value
        )
        if violations:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{violations}if isRenewAck is true.")


def _acknowledgements_of(request: Request) -> dict[TopicIdPartition, list[Acknowledgement]]:
    """The acknowledgements of a request."""
    return {
        (topic.topic_id, partition_data.partition_index): [
            Acknowledgement(batch.first_offset, batch.last_offset, batch.acknowledge_types)
            for batch in partition_data.acknowledgement_batches
        ]
        for topic in request.topics
        for partition_data in topic.partitions
    }


def _acknowledge(
    services: BrokerServices,
    context: RequestContext,
    request: Request,
    member: MemberKey,
    by_partition: dict[TopicIdPartition, list[Acknowledgement]],
) -> "asyncio.Task[Errors]":
    """Apply acknowledgements immediately. The returned task finishes once they are stored."""
    group_id, member_id = member
    errors: Errors = {}
    waiting: dict[TopicIdPartition, Awaitable[None]] = {}
    max_type = (
        AcknowledgeType.RENEW if context.api_version >= RENEW_VERSION else AcknowledgeType.REJECT
    )
    for key, acknowledgements in by_partition.items():
        if not acknowledgements:
            if isinstance(request, acknowledging.ShareAcknowledgeRequest):
                errors[key] = None
            continue
        try:
            _check_acknowledgements(acknowledgements, max_type, renews=request.is_renew_ack)
            _check_readable(services, context, key)
            partition = services.shares.get_or_create(group_id, key)
            waiting[key] = partition.acknowledge(member_id, acknowledgements)
        except ApiError as error:
            errors[key] = error
    return asyncio.create_task(_with_outcomes(errors, waiting))


async def _with_outcomes(
    errors: Errors, waiting: Mapping[TopicIdPartition, Awaitable[None]]
) -> Errors:
    results = await asyncio.gather(*waiting.values(), return_exceptions=True)
    for key, result in zip(waiting, results, strict=True):
        if isinstance(result, BaseException) and not isinstance(result, ApiError):
            raise result
        errors[key] = result
    return errors


def _check_acknowledgements(
    acknowledgements: Iterable[Acknowledgement], max_type: int, *, renews: bool
) -> None:
    """Check that acknowledgements are in order, do not overlap, and have valid types.

    Raises:
        ApiError: INVALID_REQUEST.
    """
    previous_last = -1
    for first, last, types in acknowledgements:
        is_valid = (
            previous_last <= first <= last
            and len(types) in (1, last - first + 1)
            and all(
                AcknowledgeType.GAP <= acknowledge_type <= max_type for acknowledge_type in types
            )
            and (renews or AcknowledgeType.RENEW not in types)
        )
        if not is_valid:
            why = f"the acknowledgement of offsets {first} to {last} is invalid"
            raise ApiError(ErrorCode.INVALID_REQUEST, why)
        previous_last = last


def _check_readable(
    services: BrokerServices, context: RequestContext, key: TopicIdPartition
) -> None:
    """Check that the client may read the partition's topic.

    Raises:
        ApiError: The topic does not exist, or the client may not read it.
    """
    topic = services.image.topics.by_id.get(TopicId(key[0]))
    if topic is None:
        raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, "unknown topic id")
    if not is_authorized(services, context, READ, TOPIC, topic.name):
        # Omit the topic's name, which the client may not be allowed to know.
        raise ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "not authorized to read the topic")


def _by_topic(
    services: BrokerServices, hints: LeaderHints, results: dict[TopicIdPartition, Any]
) -> dict[UUID, list[Any]]:
    """Group the results by topic, adding the current leader wherever it is another broker."""
    topics: dict[UUID, list[Any]] = {}
    for (topic_id, index), result in results.items():
        topics.setdefault(topic_id, []).append(result)
        topic = services.image.topics.by_id.get(TopicId(topic_id))
        codes = result.error_code, getattr(result, "acknowledge_error_code", ErrorCode.NONE)
        if topic is not None and ErrorCode.NOT_LEADER_OR_FOLLOWER in codes:
            leader, epoch = hints.leader_of(topic.name, index)
            result.current_leader.leader_id = leader
            result.current_leader.leader_epoch = epoch
    return topics


# Fetching.


class _Read(NamedTuple):
    key: TopicIdPartition
    partition: SharePartition
    selection: Selection


class _Fetch:
    """The part of a ShareFetch request that acquires records."""

    def __init__(
        self,
        services: BrokerServices,
        context: RequestContext,
        request: fetching.ShareFetchRequest,
        session: ShareSession,
    ) -> None:
        self._services = services
        self._context = context
        self._request = request
        self._session = session
        self.throttle_ms = 0
        self._group_id, self._member_id = _member(request)
        keys = list(session.partitions)
        # Otherwise, members that leave after one fetch would all read the same partition.
        first = crc32(self._member_id.encode()) % len(keys) if keys else 0
        self._keys = [*keys[first:], *keys[:first]]
        self._is_read_committed = services.shares.configs(self._group_id).is_read_committed
        self._quota_entity = client_of(context.principal, context.client_id)
        quota_bytes = services.quotas.remaining(
            CONSUMER_BYTE_RATE, self._quota_entity, services.clock.monotonic_ms()
        )
        self._bytes_max = int(min(request.max_bytes, services.config.fetch_max_bytes, quota_bytes))

    async def results(self) -> dict[TopicIdPartition, fetching.PartitionData]:
        """Acquire records, waiting for them if necessary. Requests that end the session or renew
        locks acquire nothing."""
        request = self._request
        should_acquire = request.share_session_epoch != FINAL_EPOCH and not request.is_renew_ack
        if not (should_acquire and self._keys and request.max_records > 0 and self._bytes_max > 0):
            return {}
        partitions, results = self._partitions()
        if results:
            results |= self._try_acquire(partitions, is_deadline=True) or {}
        else:
            results = self._try_acquire(partitions, is_deadline=False) or await self._wait(
                partitions
            )
        # The first response lists every partition.
        if request.share_session_epoch == INITIAL_EPOCH:
            empty_results = {key: _empty_result(key) for key in self._keys}
            results = {**empty_results, **results}
        size_bytes = sum(len(result.records) for result in results.values())
        quotas = self._services.quotas
        now_ms = self._services.clock.monotonic_ms()
        self.throttle_ms = quotas.record(CONSUMER_BYTE_RATE, self._quota_entity, size_bytes, now_ms)
        return results

    def _partitions(
        self,
    ) -> tuple[
        dict[TopicIdPartition, SharePartition], dict[TopicIdPartition, fetching.PartitionData]
    ]:
        """The partitions of the session that this broker leads, and errors for the others."""
        partitions = {}
        errors = {}
        for key in self._keys:
            try:
                _check_readable(self._services, self._context, key)
                partitions[key] = self._services.shares.get_or_create(self._group_id, key)
            except ApiError as error:
                errors[key] = _empty_result(key, error)
        return partitions, errors

    async def _wait(
        self, partitions: Mapping[TopicIdPartition, SharePartition]
    ) -> dict[TopicIdPartition, fetching.PartitionData]:
        wait_ms = min(self._request.max_wait_ms, WAIT_MS_MAX)
        purgatory = self._services.replicas.purgatory
        if wait_ms <= 0 or not purgatory.can_park_fetch():
            return self._try_acquire(partitions, is_deadline=True) or {}
        loop = asyncio.get_running_loop()
        parked = ParkedFetch(
            purgatory,
            loop,
            wait_ms,
            lambda is_expired: self._try_acquire(partitions, is_deadline=is_expired),
        )
        for partition in partitions.values():
            partition.waiters[parked.wake] = None
        try:
            return await parked.future
        finally:
            for partition in partitions.values():
                partition.waiters.pop(parked.wake, None)

    def _try_acquire(
        self, partitions: Mapping[TopicIdPartition, SharePartition], *, is_deadline: bool
    ) -> dict[TopicIdPartition, fetching.PartitionData] | None:
        """Acquire the available records, or return None if there are not enough yet."""
        if not self._services.shares.sessions.is_open(self._session):
            return {}  # Nobody would acknowledge the records, or release them.
        results: dict[TopicIdPartition, fetching.PartitionData] = {}
        reads: list[_Read] = []
        records_max = self._request.max_records
        budget = FetchBudget(records_max, self._bytes_max, BATCHES_MAX, min(records_max, LOADS_MAX))
        bytes_max = min(self._bytes_max // len(self._keys), PARTITION_BYTES_MAX)
        for key, partition in sorted(partitions.items(), key=lambda item: item[1].last_turn):
            partition_budget = budget._replace(size_bytes=bytes_max)
            try:
                selection = partition.read(
                    partition_budget, is_read_committed=self._is_read_committed
                )
            except ApiError as error:
                results[key] = _empty_result(key, error)
                continue
            if selection is None:
                continue
            if selection.examined_batches:
                reads.append(_Read(key, partition, selection))
            budget = budget.minus(selection)
            if budget.is_exhausted:
                break
        is_enough = (
            budget.is_exhausted
            or self._bytes_max - budget.size_bytes >= self._request.min_bytes
            or any(read.selection.is_out_of_locks for read in reads)
        )
        if reads and (results or is_enough or is_deadline):
            results |= self._acquire(reads)
        return results if results or is_deadline else None

    def _acquire(self, reads: Iterable[_Read]) -> dict[TopicIdPartition, fetching.PartitionData]:
        results: dict[TopicIdPartition, fetching.PartitionData] = {}
        request = self._request
        remaining = self._request.max_records
        is_strict = request.share_acquire_mode == RECORD_LIMIT_MODE
        for key, partition, selection in reads:
            if remaining <= 0:
                break
            acquire_limits = AcquireLimits(remaining, max(1, request.batch_size), is_strict)
            acquired = partition.acquire(self._member_id, selection, acquire_limits)
            if acquired:
                remaining -= sum(part.last - part.first + 1 for part in acquired)
                results[key] = fetching.PartitionData(
                    partition_index=key[1],
                    records=selection.records_of(acquired),
                    acquired_records=[
                        fetching.AcquiredRecords(
                            first_offset=part.first,
                            last_offset=part.last,
                            delivery_count=part.delivery_count,
                        )
                        for part in acquired
                    ],
                )
        return results


def _empty_result(key: TopicIdPartition, error: ApiError | None = None) -> fetching.PartitionData:
    """The result for a partition without records."""
    result = fetching.PartitionData(partition_index=key[1])
    if error is not None:
        result.error_code = error.code
        result.error_message = error.message
    return result


_MAY_READ = Rule(on_field(READ, GROUP, "group_id"))

APIS = (
    Api(ApiKey.SHARE_FETCH, fetch, _MAY_READ, role=Role.LEADER),
    Api(ApiKey.SHARE_ACKNOWLEDGE, acknowledge, _MAY_READ, role=Role.LEADER),
)
