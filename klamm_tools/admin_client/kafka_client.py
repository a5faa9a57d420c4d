"""A Kafka protocol client that works with both Klamm and Apache Kafka brokers.

client.any                  one of the bootstrap servers, which forwards metadata changes to the
                            controller
client.send                 one broker; `client.brokers` has the addresses of all
client.send_to_all          every broker that is not fenced
client.send_to_leaders      the leader of each partition
client.send_to_coordinator  the coordinator of a group or a transactional id
client.send_to_coordinators those of many groups or transactional ids

A paused broker accepts connections but never responds. Every method except `send` therefore gives
up on a new connection after CONNECT_TIMEOUT_S, and tries the next bootstrap server or whichever
broker the latest metadata names.
"""

import asyncio
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import fields, is_dataclass
from enum import IntEnum
from typing import NamedTuple, Protocol, Self, TypeVar

from klamm.common.errors import (
    UNKNOWN_OUTCOMES,
    ApiError,
    CommitUnknownError,
    ErrorCode,
    KlammError,
    TimeoutCause,
    UnreachableError,
    WrongClusterError,
    timeout_causes,
)
from klamm.common.formatting import join_names
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.common.ids import TopicPartition, format_uuid
from klamm.config.client import bootstrap_addresses
from klamm.config.listeners import format_address
from klamm.config.security import PLAIN_TEXT, LinkSecurity
from klamm.metadata.topic_names import METADATA_TOPIC
from klamm.net import lookups
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.api import ApiKey, Request, Response
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.describe_cluster import DescribeClusterRequest
from klamm.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    RequestPartitionData,
    RequestTopicData,
)
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from klamm.protocol.schema import VERSION_MAX, ZERO_UUID
from klamm_tools.admin_client import error_descriptions
from klamm_tools.admin_client.job import Job
from klamm_tools.terminal import printable

CLIENT_ID = "klamm-cli"

RETRY_PAUSE_S = 0.05
"""The pause before a retry, and between two attempts to connect."""

CONNECT_TIMEOUT_S = 0.5
"""How long a broker has to respond on a new connection, if another broker could take its place. The
limit grows by half each time it is exceeded, so that even a slow broker is eventually reached."""

DIAGNOSIS_TIMEOUT_S = 1.0
"""How long to spend, after a timeout, asking whether the quorum has lost its majority."""

DESCRIBE_QUORUM = DescribeQuorumRequest(
    topics=[RequestTopicData(topic_name=METADATA_TOPIC, partitions=[RequestPartitionData()])]
)

Address = tuple[str, int]

Topics = dict[str, list[int]]
"""Topics with some of their partitions."""

T = TypeVar("T")


class Result(Protocol):
    """A response, or a part of one, that has its own error code."""

    error_code: int


class PartitionResult(Result, Protocol):
    partition_index: int


ResultT = TypeVar("ResultT", bound=Result)
PartitionT_co = TypeVar("PartitionT_co", bound=PartitionResult, covariant=True)
PartitionT = TypeVar("PartitionT", bound=PartitionResult)


class TopicResult(Protocol[PartitionT_co]):
    """A topic in a response, with a result for each of its partitions."""

    @property
    def name(self) -> str | None: ...

    @property
    def partitions(self) -> Iterable[PartitionT_co]: ...


class CoordinatorType(IntEnum):
    GROUP = 0
    TRANSACTION = 1


class Coordinator(NamedTuple):
    broker_id: int
    host: str
    port: int


_SEE_STATUS = ". Run `klamm status` to see what is wrong."

_READ_ONLY_API_PREFIXES = (
    "DESCRIBE_",
    "CONSUMER_GROUP_DESCRIBE",
    "SHARE_GROUP_DESCRIBE",
    "LIST_",
    "FIND_",
    "FETCH",
    "OFFSET_FETCH",
    "OFFSET_FOR_",
    "METADATA",
    "API_",
)
"""The name prefixes of the APIs that change nothing."""

_RETRIABLE = frozenset(
    {
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    }
)

_LEADER_CHANGE_ERRORS = frozenset(
    {
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.OFFSET_NOT_AVAILABLE,
    }
)
"""The errors from a broker that does not know yet that it is the leader, or no longer is."""


class _SlowBrokerError(UnreachableError):
    """A broker has not responded on a new connection within its limit. It may only be slow."""


class KafkaClient:
    """The connections of a command; see `run`."""

    @classmethod
    def run(
        cls,
        servers: str,
        timeout_s: float,
        security: LinkSecurity,
        work: Callable[[Self], Awaitable[T]],
        *,
        on_unreachable: Callable[[str], None] | None = None,
        identity: Identity | None = None,
        job: Job | None = None,
    ) -> T:
        """As `call`, without a running event loop."""
        return lookups.run(
            cls.call(
                servers,
                timeout_s,
                security,
                work,
                on_unreachable=on_unreachable,
                identity=identity,
                job=job,
            )
        )

    @classmethod
    async def call(
        cls,
        servers: str,
        timeout_s: float,
        security: LinkSecurity,
        work: Callable[[Self], Awaitable[T]],
        *,
        client_id: str = CLIENT_ID,
        on_unreachable: Callable[[str], None] | None = None,
        identity: Identity | None = None,
        job: Job | None = None,
    ) -> T:
        """Call `work` with a client of these brokers.

        Args:
            servers: The comma-separated host:port of one or more brokers.
            timeout_s: The timeout for the whole call, unless `job` restarts it.
            security: How to connect.
            work: Sends the requests.
            client_id: The client id that the brokers see.
            on_unreachable: If given, wait for the brokers when none can be reached, and call this
                once with the reason. Otherwise fail.
            identity: Use only this cluster's brokers. Any ids that it lacks are learned from the
                first of the `servers` to respond. With None, brokers are not checked.
            job: Follows the progress of `work`.

        Raises:
            StartError: `servers` is invalid.
            UnreachableError: No broker responded in time.
            CommitUnknownError: The same, but a change was sent; or a broker does not know whether
                a change was made.
            ApiError: A request was refused.
            WrongClusterError: A broker that is needed belongs to another cluster.
        """
        client = cls(
            servers,
            timeout_s,
            security,
            client_id=client_id,
            on_unreachable=on_unreachable,
            identity=identity,
        )
        client.job = job or client.job
        try:
            async with client.job.timeout(timeout_s):
                return await work(client)
        except TimeoutError as error:
            why = await client._with_quorum_diagnosis(str(client._timeout_error()))
            raise client.outcome(UnreachableError(why)) from error
        except (UnreachableError, WrongClusterError) as error:
            raise client.outcome(error) from error.__cause__
        finally:
            client.close()

    def __init__(
        self,
        servers: str,
        timeout_s: float,
        security: LinkSecurity = PLAIN_TEXT,
        *,
        client_id: str = CLIENT_ID,
        on_unreachable: Callable[[str], None] | None = None,
        identity: Identity | None = None,
    ) -> None:
        self._servers = bootstrap_addresses(servers)
        self._timeout_s = timeout_s
        self._timeout_ms = round(timeout_s * 1_000)
        self._security = security
        self._client_id = client_id
        self._on_unreachable = on_unreachable
        self._checks_brokers = identity is not None
        self.identity = ANY_CLUSTER if identity is None else identity
        """The cluster's identity, as far as it is known."""
        self.job = Job()
        self.retry_reason = ""
        """Why the last request has to be retried."""
        self._coordinators: dict[tuple[CoordinatorType, str], Coordinator] = {}
        self._has_sent_change = False
        self._connect_timeouts_s: dict[Address, float] = {}
        """The limit for the next connection to each broker that has exceeded CONNECT_TIMEOUT_S."""
        self._links: dict[Address, list[KafkaLink]] = {}
        """The idle connections. Requests that run at the same time each take their own."""
        self._versions: dict[Address, Mapping[int, int]] = {}
        """The highest version of each API that a broker supports."""

    def close(self) -> None:
        for address in list(self._links):
            self._disconnect(address)

    def _disconnect(self, address: Address) -> None:
        for link in self._links.pop(address, ()):
            link.close()

    def outcome(self, error: UnreachableError | WrongClusterError) -> KlammError:
        """The error to report if no broker responds. UnreachableError says that nothing has
        changed, so it becomes CommitUnknownError once this client has sent any change."""
        return CommitUnknownError(str(error)) if self._has_sent_change else error

    async def send(
        self,
        address: Address,
        request: Request[Response],
        *,
        version_max: int = VERSION_MAX,
        fail_fast: bool = False,
    ) -> Response:
        """Send a request to one broker, in the highest version that both sides support.

        Args:
            address: The broker.
            request: The request.
            version_max: The highest version of the request that may be used.
            fail_fast: Give up soon if a new connection gets no response; see CONNECT_TIMEOUT_S.

        Raises:
            UnreachableError: It does not respond.
            CommitUnknownError: The request is a change, and was sent. There is no response, or the
                response has an error such as REQUEST_TIMED_OUT.
            ApiError: It does not support this API, or refuses the user.
        """
        key = request.api_key
        idle = self._links.get(address)
        link = idle.pop() if idle else await self._connect(address, fail_fast=fail_fast)
        version = min(key.max_version, self._versions[address].get(key, -1), version_max)
        if version not in key.versions:
            self._links.setdefault(address, []).append(link)
            raise ApiError(
                ErrorCode.UNSUPPORTED_VERSION,
                f"The broker at {_address_text(address)} does not support {key.title}",
            )
        is_change = not (
            key.name.startswith(_READ_ONLY_API_PREFIXES) or getattr(request, "validate_only", False)
        )
        self._has_sent_change |= is_change
        try:
            response = await link.send(version, request, self._timeout_ms)
        except OSError as error:
            link.close()
            self._disconnect(address)
            why = f"The broker at {_address_text(address)} is not responding: {error}"
            if is_change:
                if isinstance(error.__cause__, TimeoutError):
                    why = await self._with_quorum_diagnosis(why)
                raise CommitUnknownError(why) from error
            raise UnreachableError(why + _SEE_STATUS) from error
        except BaseException:
            link.close()
            raise
        self._links.setdefault(address, []).append(link)
        if is_change:
            try:
                _check_outcome_known(response)
            except CommitUnknownError as error:
                raise CommitUnknownError(await self._with_quorum_diagnosis(str(error))) from None
        return response

    async def any(self, request: Request[Response]) -> Response:
        """Send a request to the first bootstrap server that responds, starting with one that is
        already connected. Raises the errors of `send`."""
        began_s = time.monotonic()
        while True:
            errors: dict[Address, KlammError] = {}
            for address in sorted(self._servers, key=lambda server: server not in self._links):
                try:
                    return await self.send(address, request, fail_fast=True)
                except (UnreachableError, WrongClusterError) as error:
                    errors[address] = error
            self.retry_reason = self._summarize(errors)
            if not any(isinstance(error, _SlowBrokerError) for error in errors.values()):
                for server_error in errors.values():
                    if isinstance(server_error, WrongClusterError):
                        raise server_error
                *_, last = errors.values()
                cause = last.__cause__
                if self._on_unreachable is None or isinstance(cause, ssl.SSLCertVerificationError):
                    raise UnreachableError(self.retry_reason + _SEE_STATUS) from cause
                if not self._links:
                    self._on_unreachable(str(last))
                self._on_unreachable = _ignore
            await self._wait_to_retry(began_s)

    async def send_to_all(self, request: Callable[[int], Request[Response]]) -> dict[int, Response]:
        """Send a request to every broker, and return the responses by broker id. `request` builds
        the request for a given id.

        If a broker has just failed, this waits until the controllers have fenced it. Raises the
        errors of `any`.
        """
        began_s = time.monotonic()
        while True:
            brokers = await self.brokers()
            try:
                return {
                    broker_id: await self.send(address, request(broker_id), fail_fast=True)
                    for broker_id, address in brokers.items()
                }
            except UnreachableError as error:
                self.retry_reason = str(error)
            await self._wait_to_retry(began_s)

    async def brokers(self) -> dict[int, Address]:
        """The addresses of all brokers, by id. Raises the errors of `any`."""
        response = await self.any(DescribeClusterRequest())
        check(response)
        return {broker.broker_id: (broker.host, broker.port) for broker in response.brokers}

    async def metadata(self, topics: Iterable[str] | None = None) -> MetadataResponse:
        """Return the brokers, and either these topics or all of them. Raises the errors of
        `any`."""
        requested = None if topics is None else [MetadataRequestTopic(name=name) for name in topics]
        request = MetadataRequest(topics=requested, allow_auto_topic_creation=False)
        return await self.any(request)

    async def partitions(self, *topics: str) -> list[TopicPartition]:
        """Return all partitions of these topics. Raises the errors of `any`, and ApiError if a
        topic does not exist."""
        response = await self.metadata(topics)
        for topic in response.topics:
            check(topic)
        return sorted(by_partition(response.topics))

    async def send_to_leaders(
        self,
        partitions: Iterable[TopicPartition],
        request: Callable[[Topics], Request[Response]],
        results_of: Callable[[Response], Mapping[TopicPartition, PartitionT]],
        *,
        waits: bool = True,
        version_max: int = VERSION_MAX,
    ) -> dict[TopicPartition, PartitionT]:
        """Send a request to the leaders of these partitions. Returns each partition's part of the
        response, which may have an error code.

        Args:
            partitions: The partitions, which may belong to any topics.
            request: Builds the request for one leader's partitions.
            results_of: Finds each partition's result in a response, usually with `by_partition`.
            waits: Whether to retry while partitions have no leader. Otherwise they are omitted.
            version_max: The highest version of the request that may be used.

        Raises the errors of `any`, and ApiError if a topic or partition does not exist.
        """
        results: dict[TopicPartition, PartitionT] = {}
        remaining = set(partitions)
        began_s = time.monotonic()
        while remaining:
            is_slow = False
            for address, topics in (await self._by_leader(remaining)).items():
                try:
                    response = await self.send(
                        address, request(topics), version_max=version_max, fail_fast=True
                    )
                except UnreachableError as error:  # There will be another leader.
                    self.retry_reason = str(error)
                    is_slow |= isinstance(error, _SlowBrokerError)
                    continue
                results |= {
                    partition: result
                    for partition, result in results_of(response).items()
                    if result.error_code not in _LEADER_CHANGE_ERRORS
                }
            remaining -= results.keys()
            if not waits and not is_slow:
                break
            if remaining:
                topic, partition = min(remaining)
                self.retry_reason = self.retry_reason or f"{topic}-{partition} has no leader"
                await self._wait_to_retry(began_s)
        return results

    async def _by_leader(self, partitions: Collection[TopicPartition]) -> dict[Address, Topics]:
        """The partitions of each leader. Those without a leader are omitted."""
        response = await self.metadata(sorted({topic for topic, _ in partitions}))
        addresses = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        for topic in response.topics:
            check(topic)
        described = by_partition(response.topics)
        if missing := ",".join(
            f"{name}-{index}" for name, index in set(partitions) - described.keys()
        ):
            why = f'The partitions "{missing}" do not exist'
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, why)
        partitions_by_leader: dict[int, list[TopicPartition]] = {}
        for partition in partitions:
            partitions_by_leader.setdefault(described[partition].leader_id, []).append(partition)
        return {
            addresses[leader]: by_topic(led_partitions)
            for leader, led_partitions in partitions_by_leader.items()
            if leader in addresses
        }

    async def coordinator(self, kind: CoordinatorType, name: str) -> Coordinator:
        """The broker that coordinates a group or a transactional id. Waits while there is none.

        Raises the errors of `any`.
        """
        return value_of((await self._find_coordinators(kind, [name]))[name])

    async def _find_coordinators(
        self, kind: CoordinatorType, names: Collection[str]
    ) -> dict[str, Coordinator | ApiError]:
        """As `coordinator`, with a result or an error for each name."""
        found: dict[str, Coordinator | ApiError] = {
            name: self._coordinators[kind, name]
            for name in names
            if (kind, name) in self._coordinators
        }
        began_s = time.monotonic()
        while unknown := [name for name in names if name not in found]:
            request = FindCoordinatorRequest(
                key=unknown[0], key_type=kind, coordinator_keys=unknown
            )
            response = await self.any(request)
            # Brokers before Kafka 3.0 answer only for the first name.
            for result in response.coordinators or (response,):
                name = getattr(result, "key", unknown[0])
                if result.error_code in _RETRIABLE:
                    code = ErrorCode(result.error_code).name
                    self.retry_reason = f"{printable(name)} has no coordinator ({code})"
                elif result.error_code:
                    found[name] = error_of(result.error_code, result.error_message)
                else:
                    coordinator = Coordinator(result.node_id, result.host, result.port)
                    found[name] = self._coordinators[kind, name] = coordinator
            if found.keys().isdisjoint(unknown):
                await self._wait_to_retry(began_s)
        return found

    async def send_to_coordinator(
        self,
        kind: CoordinatorType,
        name: str,
        request: Request[Response],
        result_of: Callable[[Response], ResultT],
        *,
        version_max: int = VERSION_MAX,
    ) -> ResultT:
        """Send a request to the coordinator of a group or transactional id, retrying while there is
        no coordinator or it is loading.

        Args:
            kind: The kind of coordinator.
            name: The group id or transactional id.
            request: The request.
            result_of: Finds the part of the response that has the error code, which is returned.
            version_max: The highest version of the request that may be used.

        Raises the errors of `any`, and ApiError if the response has an error code.
        """
        results = await self.send_to_coordinators(
            kind,
            [name],
            lambda _: request,
            lambda response, _: {name: result_of(response)},
            version_max=version_max,
        )
        return value_of(results[name])

    async def send_to_coordinators(
        self,
        kind: CoordinatorType,
        names: Collection[str],
        request: Callable[[list[str]], Request[Response]],
        results_of: Callable[[Response, list[str]], Mapping[str, ResultT]],
        *,
        version_max: int = VERSION_MAX,
        on_result: Callable[[str, ApiError | None], None] = lambda _name, _error: None,
    ) -> dict[str, ResultT | ApiError]:
        """As `send_to_coordinator`, with one request for each coordinator of these names. Returns a
        result or an error for each name.

        Args:
            request: Builds the request for one coordinator's names.
            results_of: Finds the results for those names in the response. Names that it leaves out,
                because the version has room for only one, are sent again.
            on_result: Learns of each coordinator's results at once, in case another one times out.
        """
        results: dict[str, ResultT | ApiError] = {}
        began_s = time.monotonic()
        while remaining := [name for name in names if name not in results]:
            by_coordinator: dict[Coordinator, list[str]] = {}
            for name, found in (await self._find_coordinators(kind, remaining)).items():
                if isinstance(found, ApiError):
                    results[name] = found
                else:
                    by_coordinator.setdefault(found, []).append(name)
            retried: list[str] = []
            for (_, host, port), batch in by_coordinator.items():
                try:
                    response = await self.send(
                        (host, port), request(batch), version_max=version_max, fail_fast=True
                    )
                except UnreachableError as error:  # There will be another coordinator.
                    self.retry_reason = str(error)
                    retried += batch
                    continue
                except ApiError as error:
                    results |= dict.fromkeys(batch, error)
                    continue
                for name, result in results_of(response, batch).items():
                    if result.error_code in _RETRIABLE:
                        code = ErrorCode(result.error_code).name
                        self.retry_reason = (
                            f"the coordinator for {printable(name)} is not ready ({code})"
                        )
                        retried.append(name)
                    else:
                        results[name] = error_in(result) or result
                        on_result(name, error_in(result))
            for name in retried:
                self._coordinators.pop((kind, name), None)
            if results.keys().isdisjoint(remaining):
                await self._wait_to_retry(began_s)
        return results

    async def _wait_to_retry(self, began_s: float) -> None:
        """Pause before a retry. `began_s` is the `time.monotonic` of the first attempt.

        Raises:
            UnreachableError: The timeout has passed.
        """
        if time.monotonic() - began_s >= self._timeout_s:
            raise self._timeout_error()
        await asyncio.sleep(RETRY_PAUSE_S)

    def _summarize(self, errors: Mapping[Address, KlammError]) -> str:
        """Explain why no bootstrap server can be used, mentioning each network error only once."""
        by_reason: dict[str, list[str]] = {}
        clauses = []
        for address, error in errors.items():
            if len(errors) > 1 and isinstance(error.__cause__, OSError):
                by_reason.setdefault(self._reason(error.__cause__), []).append(
                    _address_text(address)
                )
            else:
                clauses.append(str(error).removesuffix(_SEE_STATUS))
        if by_reason:
            groups = (
                f"{join_names(addresses)} ({reason})" for reason, addresses in by_reason.items()
            )
            clauses.append(f"No broker is responding at {', or at '.join(groups)}")
        return "; ".join(clauses)

    def _reason(self, error: OSError) -> str:
        """Describe a network error in a few words."""
        match error:
            case socket.gaierror():
                return "the host name does not resolve"
            case ConnectionRefusedError():
                return "connection refused"
            case TimeoutError():
                return "timed out"
        reason = str(error).rstrip(".") or "it closed the connection"
        if isinstance(error, ConnectionResetError) and self._security.tls is None:
            reason += "; if it requires TLS, pass --command-config FILE"
        return reason

    def _timeout_error(self) -> UnreachableError:
        why = f"No response within {self._timeout_s:g} s"
        if self.retry_reason:
            why += f": {self.retry_reason.removesuffix(_SEE_STATUS)}"
        return UnreachableError(why + _SEE_STATUS)

    async def _with_quorum_diagnosis(self, why: str) -> str:
        """Build a timeout's message, with advice if the quorum has lost its majority."""
        # Use new connections, because brokers respond in order and the request may still be
        # waiting.
        servers = ",".join(format_address(*server) for server in self._servers)
        client = KafkaClient(
            servers, DIAGNOSIS_TIMEOUT_S, self._security, client_id=self._client_id
        )
        with closing(client), suppress(KlammError, TimeoutError):
            async with asyncio.timeout(DIAGNOSIS_TIMEOUT_S):
                reason = (await client.any(DESCRIBE_QUORUM)).error_message
            if TimeoutCause.NO_MAJORITY in timeout_causes(reason):
                return f"{why.removesuffix(_SEE_STATUS)}; {reason}"
        return why

    async def _connect(self, address: Address, *, fail_fast: bool) -> KafkaLink:
        limit_s = self._connect_timeouts_s.get(address, CONNECT_TIMEOUT_S) if fail_fast else None
        try:
            async with asyncio.timeout(limit_s):
                link = await KafkaLink.connect(
                    self._client_id, *address, self._timeout_ms, self._security
                )
                try:
                    # Version 0 is the only one that every broker understands.
                    response = await link.send(0, ApiVersionsRequest(), self._timeout_ms)
                    versions = {api.api_key: api.max_version for api in response.api_keys}
                    if self._checks_brokers and ApiKey.DESCRIBE_CLUSTER in versions:
                        await self._check_identity(address, link)
                except BaseException:
                    link.close()
                    raise
        except TimeoutError as error:
            self._connect_timeouts_s[address] = 1.5 * (limit_s or CONNECT_TIMEOUT_S)
            raise _SlowBrokerError(
                f"The broker at {_address_text(address)} is not responding"
            ) from error
        except PermissionError as error:
            why = f"{_address_text(address)}: {str(error).rstrip('.')}"
            raise ApiError(ErrorCode.SASL_AUTHENTICATION_FAILED, why) from error
        except OSError as error:
            why = f"The broker at {_address_text(address)} is not responding: {self._reason(error)}"
            raise UnreachableError(why + _SEE_STATUS) from error
        self._versions[address] = versions
        return link

    async def _check_identity(self, address: Address, link: KafkaLink) -> None:
        """Check which cluster the broker on a new connection belongs to. Apache Kafka reports no
        cluster uid.

        Raises:
            WrongClusterError: It belongs to another cluster.
            OSError, ApiError: It does not respond, or responds with an error.
        """
        request = DescribeClusterRequest(include_cluster_uid=True)
        response = await link.send(0, request, self._timeout_ms)
        check(response)
        uid = "" if response.cluster_uid == ZERO_UUID else format_uuid(response.cluster_uid)
        identity = Identity(response.cluster_id, uid)
        if not self.identity.matches(identity):
            raise WrongClusterError(
                f"From here, the broker's address {_address_text(address)} leads to another "
                f"cluster: to {identity}, not to {self.identity}. Stop the other cluster and "
                "forward this port, or correct advertised.listeners."
            )
        if address in self._servers:
            self.identity = self.identity.completed_by(identity)


def by_topic(partitions: Iterable[TopicPartition]) -> Topics:
    """The partitions of each topic, in order."""
    topics: Topics = {}
    for topic, partition in sorted(partitions):
        topics.setdefault(topic, []).append(partition)
    return topics


def by_partition(topics: Iterable[TopicResult[PartitionT]]) -> dict[TopicPartition, PartitionT]:
    """The results for partitions in the topics of a response."""
    return {
        TopicPartition(topic.name or "", partition.partition_index): partition
        for topic in topics
        for partition in topic.partitions
    }


def check(result: Result) -> None:
    """Check the error code of a response, or of a part of it.

    Raises:
        ApiError: The response, or this part of it, has an error code. Its message is the broker's,
            or else Kafka's description of the code.
    """
    if error := error_in(result):
        raise error


def error_in(result: Result) -> ApiError | None:
    """The error that `check` would raise."""
    if not result.error_code:
        return None
    return error_of(result.error_code, getattr(result, "error_message", None))


def value_of(result: T | ApiError) -> T:
    """The result for one of several names, or else raise its error."""
    if isinstance(result, ApiError):
        raise result
    return result


def error_of(code: int, message: str | None = None) -> ApiError:
    """The error for a code, with Kafka's description of it if there is no message."""
    return ApiError(ErrorCode(code), message or error_descriptions.describe(code).message)


def _check_outcome_known(part: object) -> None:
    """Check the error codes in every part of the response to a change.

    Raises:
        CommitUnknownError: One of them leaves open whether the change was made.
    """
    if isinstance(part, list):
        for element in part:
            _check_outcome_known(element)
    elif is_dataclass(part):
        if (code := getattr(part, "error_code", 0)) in UNKNOWN_OUTCOMES:
            error = error_of(code, getattr(part, "error_message", None))
            if TimeoutCause.NOTHING_CHANGED not in timeout_causes(error.message):
                raise CommitUnknownError(f"{error.message.rstrip('.')} ({error.code.name})")
        _check_outcome_known([getattr(part, field.name) for field in fields(part)])


def _address_text(address: Address) -> str:
    return f"{address[0]}:{address[1]}"


def _ignore(_reason: str) -> None:
    """Replaces `on_unreachable` after its first call."""
