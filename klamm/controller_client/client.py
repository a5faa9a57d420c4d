"""The client that finds the active controller and retries calls when that is safe.

Requests and responses are the protobuf messages in proto/klamm/v1. `timeout_ms` covers the whole
call, including finding the leader, retrying, and waiting for the commit. A failed call raises one
of these errors:

    ApiError, BadRequestError   the controller refused the request; a retry would not help, except
                                after KAFKA_STORAGE_ERROR: a leader with a full disk hands over
    UnreachableError            there was no leader in time; nothing was changed
    NotControllerError          the leader was still changing at the deadline; nothing was changed
    OverloadedError             the controller was still at a limit then; nothing was changed
    HandshakeError              TLS failed; nothing was sent, and a retry would not help
    WrongClusterError           the addresses lead to another cluster; nothing was changed
    CommitUnknownError          an attempt may have taken effect, or may still take effect
    TypeError                   the request is not the message of this call; nothing was sent
"""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Self, TypeVar, cast

import grpc.aio
from google.protobuf.message import Message
from tenacity import AsyncRetrying, RetryCallState, retry_if_exception, stop_never, wait_random

from klamm.common.clock import Clock, SystemClock
from klamm.common.errors import (
    CommitUnknownError,
    DefiniteError,
    HandshakeError,
    IndefiniteError,
    KlammError,
    NoMajorityError,
    NoMetadataError,
    NotControllerError,
    OverloadedError,
    RolledBackError,
    UnreachableError,
)
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, NodeId
from klamm.controller_client.connections import RECONNECT_PAUSE_S, Route
from klamm.controller_client.controllers import Controllers
from klamm.controller_client.discovery import QUERY_WAIT_MS
from klamm.controller_client.leader_search import Leader
from klamm.controller_client.node_channel import Node
from klamm.controller_client.surveying import take_survey
from klamm.quorum_status import wording
from klamm.quorum_status.status import QuorumState
from klamm.quorum_status.survey import SURVEY_TIMEOUT_MS, Survey
from klamm.rpc import check_ins
from klamm.rpc.status import BadRequestError, CompactedError, ConnectionLostError, from_call
from klamm.rpc.stream import MessageStream
from klamm.rpc.transport import Transport
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import controller_pb2 as control
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.quorum_pb2 import (
    CheckInRequest,
    CheckInResponse,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
)

Response = TypeVar("Response")
WatchResponseT = TypeVar("WatchResponseT", metadata.WatchResponse, metadata.WatchPartitionsResponse)

TIMEOUT_MS = 30_000
"""The default timeout for a call, which matches Kafka's `request.timeout.ms`."""

ELECTION_WAIT_MS = 5_000
"""How long `describe_quorum_by_leader` waits for a leader.

With the default timeouts, an election takes less time than this. If it does not, the caller wants
to hear about it promptly.
"""

READ_ATTEMPT_MS_MAX = 2_000
"""How long to wait for one controller to answer a query before giving up on that attempt."""

SLOW_QUERY_MS = 400
"""How long to wait for a query's response before also sending it to a second controller."""

BACKUP_SILENCE_MS_MAX = 10_000
"""How long a backup stream may stay silent before the client tries another controller."""

WATCH_SILENCE_MS_MAX = 3_000
"""How long a watch may stay silent before the client tries another controller.

A healthy controller responds twice a second, except while it waits up to 2 s for an election.
"""

SLOW_CALL_MS = 500
"""How long a call to the leader may take before the client checks for a newer leader."""

REPLACED_GRACE_MS = 200
"""How much longer to wait for the old leader's response once a new leader is known."""

RETRY_PAUSE_MS = (5, 20)

FIRST_PAUSE_MS = (1, 3)
"""The range of the delay before the first retry after an OverloadedError.

It is short, because a leader also rejects calls briefly while it transfers its leadership.
"""

IMMEDIATE_RETRIES = 3
"""How many retries after a leader change are sent without a delay.

They need no delay, because leader discovery already blocks until there is a leader.
"""

SessionStream = MessageStream[control.SessionRequest, control.SessionResponse]

if TYPE_CHECKING:
    Stream = grpc.aio.UnaryStreamCall[Any, Response]


class _Effect(Enum):
    """A call's side effects, which determine whether it is retried after an unknown outcome.

    If an attempt definitely had no effect and its error is retriable, any call is retried.
    """

    NONE = auto()
    """The call only validates, so it can be retried and its outcome is never in doubt."""
    GUARDED = auto()
    """The call is safe to repeat, usually because the request contains an epoch."""
    UNGUARDED = auto()
    """The call is an administrative change, and is not repeated.

    Even a request that just sets a value could overwrite another caller's change if it were resent.
    """

    @classmethod
    def of_change(cls, *, validate_only: bool) -> "_Effect":
        return cls.NONE if validate_only else cls.UNGUARDED


class ControllerClient:
    """Calls the controllers' services, given the address of at least one controller."""

    def __init__(
        self,
        addresses: Sequence[str],
        clock: Clock | None = None,
        transport: Transport | None = None,
        *,
        is_node: bool = False,
        expected: Identity = ANY_CLUSTER,
    ) -> None:
        """Create a client.

        Args:
            addresses: The `host:port` of at least one controller.
            clock: The clock for deadlines.
            transport: How to connect. The default is plaintext.
            is_node: Whether the caller is a broker or controller, and so can rely on advertised
                addresses.
            expected: The cluster identity that a caller other than a node expects (see
                `ClusterGuard`).
        """
        route = Route.DIRECT if is_node else Route.INDIRECT
        self.controllers = Controllers(addresses, transport or Transport(), route, expected)
        self._connections = self.controllers.connections
        self._discovery = self.controllers.discovery
        self._clock = clock if clock is not None else SystemClock()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections. Leaving an `async with` block does the same."""
        await self.controllers.close()

    # ── Changes: the response comes after the commit ──────────────────────────────────────────

    async def create_topics(
        self, request: admin.CreateTopicsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.CreateTopicsResponse:
        """Create topics, and wait until they are committed.

        Returns one entry in `results` per topic, each with its own `error_code`; see `check_items`.
        Safe to repeat only with `validate_only`, because a repeat could recreate a topic that
        someone has just deleted.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.CreateTopicsRequest)
        return await self._change(
            lambda node, timeout: node.admin.CreateTopics(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.validate_only),
        )

    async def create_partitions(
        self, request: admin.CreatePartitionsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.CreatePartitionsResponse:
        """Add partitions to topics, and wait until they are committed.

        Returns one entry in `results` per topic, each with its own `error_code`; see `check_items`.
        Safe to repeat only with `validate_only` or `if_unchanged_since`.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.CreatePartitionsRequest)
        return await self._change(
            lambda node, timeout: node.admin.CreatePartitions(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.validate_only),
        )

    async def delete_topics(
        self, request: admin.DeleteTopicsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.DeleteTopicsResponse:
        """Delete topics, and wait until the deletion is committed.

        Returns one entry in `results` per topic, each with its own `error_code`; see `check_items`.
        Safe to repeat only with `if_unchanged_since`, or by topic id, because a name may refer to a
        recreated topic by then.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.DeleteTopicsRequest)
        return await self._change(
            lambda node, timeout: node.admin.DeleteTopics(request, timeout=timeout),
            timeout_ms,
            _Effect.UNGUARDED,
        )

    async def incremental_alter_configs(
        self, request: admin.IncrementalAlterConfigsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.IncrementalAlterConfigsResponse:
        """Set or remove individual configs, and wait until the change is committed (KIP-339).

        Returns one entry in `results` per resource, each with its own `error_code`; see
        `check_items`. Safe to repeat only with `validate_only` or `if_unchanged_since`.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.IncrementalAlterConfigsRequest)
        return await self._change(
            lambda node, timeout: node.admin.IncrementalAlterConfigs(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.validate_only),
        )

    async def alter_client_quotas(
        self, request: admin.AlterClientQuotasRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.AlterClientQuotasResponse:
        """Set or remove client quotas, and wait until the change is committed (KIP-546).

        Returns one entry in `results` per entity, each with its own `error_code`; see
        `check_items`. Safe to repeat only with `validate_only`, because a repeat could overwrite a
        newer quota.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.AlterClientQuotasRequest)
        return await self._change(
            lambda node, timeout: node.admin.AlterClientQuotas(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.validate_only),
        )

    async def change_voters(
        self, request: admin.ChangeVotersRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.ChangeVotersResponse:
        """Add, remove, replace or update one voter, and wait until that is committed (KIP-853).

        Returns the resulting voters, and the quorum's fault tolerance before and after. Safe to
        repeat only with `dry_run`.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.ChangeVotersRequest)
        return await self._change(
            lambda node, timeout: node.admin.ChangeVoters(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.dry_run),
        )

    async def unregister_broker(
        self, request: admin.UnregisterBrokerRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.UnregisterBrokerResponse:
        """Remove the registration of a broker that will not come back.

        Returns the `committed_offset` of the change. Not safe to repeat, because the broker may
        have registered again.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.UnregisterBrokerRequest)
        return await self._change(
            lambda node, timeout: node.admin.UnregisterBroker(request, timeout=timeout),
            timeout_ms,
            _Effect.UNGUARDED,
        )

    async def update_features(
        self, request: admin.UpdateFeaturesRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.UpdateFeaturesResponse:
        """Change feature levels, all or none, and wait until they are committed (KIP-584).

        Returns each feature's level before and after. Safe to repeat only with `validate_only`.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.UpdateFeaturesRequest)
        return await self._change(
            lambda node, timeout: node.admin.UpdateFeatures(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.validate_only),
        )

    async def alter_acls(
        self, request: admin.AlterAclsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.AlterAclsResponse:
        """Add and delete ACLs, and wait until the change is committed (KIP-140).

        Returns a result for each new ACL in `added` (see `check_items`), and the matches of each
        filter in `deleted`. Not safe to repeat, because a repeat could restore a revoked permission
        or delete a newer ACL.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.AlterAclsRequest)
        return await self._change(
            lambda node, timeout: node.admin.AlterAcls(request, timeout=timeout),
            timeout_ms,
            _Effect.UNGUARDED,
        )

    async def alter_user_scram_credentials(
        self, request: admin.AlterUserScramCredentialsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.AlterUserScramCredentialsResponse:
        """Set or remove SCRAM credentials, and wait until the change is committed (KIP-554).

        Returns one entry in `users` per user, each with its own `error_code`; see `check_items`.
        Not safe to repeat, because a repeat could overwrite a newer password.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.AlterUserScramCredentialsRequest)
        return await self._change(
            lambda node, timeout: node.admin.AlterUserScramCredentials(request, timeout=timeout),
            timeout_ms,
            _Effect.UNGUARDED,
        )

    async def elect_leaders(
        self, request: admin.ElectLeadersRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.ElectLeadersResponse:
        """Hold preferred or unclean leader elections, and wait until they are committed (KIP-460).

        Returns one entry in `results` per partition, each with its own `error_code`; see
        `check_items`. Not safe to repeat, because a second unclean election could lose more
        records.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.ElectLeadersRequest)
        return await self._change(
            lambda node, timeout: node.admin.ElectLeaders(request, timeout=timeout),
            timeout_ms,
            _Effect.UNGUARDED,
        )

    async def alter_partition_reassignments(
        self, request: admin.AlterPartitionReassignmentsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.AlterPartitionReassignmentsResponse:
        """Start, redirect or cancel partition reassignments (KIP-455).

        Returns one entry in `results` per partition, each with its own `error_code`; see
        `check_items`. The call does not wait for the moves; `describe_topics` shows their progress.
        Safe to repeat only with `if_unchanged_since`.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.AlterPartitionReassignmentsRequest)
        return await self._change(
            lambda node, timeout: node.admin.AlterPartitionReassignments(request, timeout=timeout),
            timeout_ms,
            _Effect.UNGUARDED,
        )

    async def change_replication_factor(
        self, request: admin.ChangeReplicationFactorRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.ChangeReplicationFactorResponse:
        """Give every partition of a topic a new number of replicas, as `klamm reassign` does.

        Returns the new replicas in `assignments`. The call does not wait for the moves;
        `describe_topics` shows their progress. Safe to repeat only with `validate_only` or
        `if_unchanged_since`.

        Raises:
            CommitUnknownError: The change may have been applied, or may still be.
            DefiniteError: The request was rejected or not delivered, and nothing was changed. An
                ApiError with UNSUPPORTED_VERSION means that the active controller is too old.
        """
        _check_type(request, admin.ChangeReplicationFactorRequest)
        return await self._change(
            lambda node, timeout: node.admin.ChangeReplicationFactor(request, timeout=timeout),
            timeout_ms,
            _Effect.of_change(validate_only=request.validate_only),
        )

    async def transfer_leadership(
        self, request: admin.TransferLeadershipRequest, timeout_ms: int = TIMEOUT_MS
    ) -> admin.TransferLeadershipResponse:
        """Make another voter the active controller, and wait until it has committed a record.

        Returns the old and new leaders, and the new epoch. Nothing happens if that voter already
        leads, so it is safe to repeat unless someone else has moved the leadership since.

        Raises:
            CommitUnknownError: The leadership may have moved, or may still move.
            DefiniteError: The request was rejected or not delivered, and nothing was changed.
        """
        _check_type(request, admin.TransferLeadershipRequest)
        response = await self._change(
            lambda node, timeout: node.admin.TransferLeadership(request, timeout=timeout),
            timeout_ms,
            _Effect.GUARDED,
        )
        self.controllers.learn_leader(NodeId(response.leader_id), Epoch(response.leader_epoch))
        return response

    # ── Calls of brokers ──────────────────────────────────────────────────────────────────────

    async def register_broker(
        self, request: control.RegisterBrokerRequest, timeout_ms: int = TIMEOUT_MS
    ) -> control.RegisterBrokerResponse:
        """Register a broker. Safe to retry, since each incarnation is registered only once."""
        return await self._change(
            lambda node, timeout: node.controller.RegisterBroker(request, timeout=timeout),
            timeout_ms,
            _Effect.GUARDED,
        )

    async def validate_registration(
        self, request: control.RegisterBrokerRequest, timeout_ms: int = TIMEOUT_MS
    ) -> control.RegisterBrokerResponse:
        """Check a registration on any controller. This sets `validate_only` in `request`."""
        request.validate_only = True
        return await self._query(
            lambda node, timeout: node.controller.RegisterBroker(request, timeout=timeout),
            timeout_ms,
        )

    async def check_in(self, address: str, request: CheckInRequest) -> CheckInResponse:
        """Check in with the controller at one of the known addresses. It is not retried. For a
        controller of a release without this call, the response has no time."""
        node = self._connections.node(address)
        try:
            return await node.quorum.CheckIn(request, timeout=check_ins.VALID_MS / 1_000)
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                raise from_call(error) from None
        await asyncio.sleep(check_ins.WAIT_MS / 1_000 if request.may_wait else 0)
        found = await self.controllers.discovery.identify(node, QUERY_WAIT_MS)
        if found is None:
            raise UnreachableError(f"{address} does not respond")
        return CheckInResponse(
            responder_id=found.header.responder_id,
            voter_ids=[voter.node_id for voter in found.controllers if not voter.is_removed],
        )

    async def open_session(self, timeout_ms: int = TIMEOUT_MS) -> SessionStream:
        """Open a heartbeat stream to the active controller.

        Nothing is sent yet, so a controller that is no longer the leader reports that in its first
        response. Call `on_session_ended` when the stream ends.
        """
        leader = await self.controllers.find(timeout_ms)
        call = self._connections.node(leader.address).controller.Session()
        return MessageStream(call, leader.address)

    def on_session_ended(self, stream: SessionStream, error: KlammError) -> None:
        """Report that a heartbeat stream failed, so that the client can look for a new leader."""
        leader = self.controllers.leader
        if leader is not None and leader.address == stream.address:
            self._on_error(leader, error)

    async def alter_partition(
        self, request: control.AlterPartitionRequest, timeout_ms: int = TIMEOUT_MS
    ) -> control.AlterPartitionResponse:
        """Propose ISR changes. Safe to retry, since the partition epoch prevents a repeat."""
        return await self._change(
            lambda node, timeout: node.controller.AlterPartition(request, timeout=timeout),
            timeout_ms,
            _Effect.GUARDED,
        )

    async def report_lost_replicas(
        self, request: control.ReportLostReplicasRequest, timeout_ms: int = TIMEOUT_MS
    ) -> control.ReportLostReplicasResponse:
        """Report replicas that lost records. Safe to retry, since a repeat changes nothing."""
        return await self._change(
            lambda node, timeout: node.controller.ReportLostReplicas(request, timeout=timeout),
            timeout_ms,
            _Effect.GUARDED,
        )

    async def allocate_producer_ids(
        self, request: control.AllocateProducerIdsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> control.AllocateProducerIdsResponse:
        """Allocate a block of producer ids. Safe to retry: at worst, a block goes unused."""
        return await self._change(
            lambda node, timeout: node.controller.AllocateProducerIds(request, timeout=timeout),
            timeout_ms,
            _Effect.GUARDED,
        )

    # ── Queries: any controller ───────────────────────────────────────────────────────────────

    async def identify(self, timeout_ms: int = TIMEOUT_MS) -> Identity:
        """Ask which cluster the addresses lead to. This needs no majority and no permissions.

        Returns the cluster's `Identity`, whose uid is empty if the responding controller has no
        metadata yet. Safe to repeat.

        Raises:
            WrongClusterError: The addresses do not identify a single cluster.
            UnreachableError: No controller answered in time.
        """
        request = metadata.FindControllerRequest(after_epoch=NO_EPOCH)
        header = (await self.find_controller(request, timeout_ms)).header
        await self._discovery.compare_addresses()
        return Identity(header.cluster_id, header.cluster_uid)

    async def find_controller(
        self, request: metadata.FindControllerRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.FindControllerResponse:
        """Ask a controller who leads. `timeout_ms` must exceed the request's `max_wait_ms`.

        Returns the voters, and a `header` with the leader's id and epoch. The id is -1 if no leader
        is known. Safe to repeat.

        Raises:
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.FindControllerRequest)
        return await self._query(
            lambda node, timeout: node.metadata.FindController(request, timeout=timeout),
            timeout_ms,
            # The controller may wait once for a leader, and once more to confirm it.
            2 * request.max_wait_ms,
        )

    async def describe_cluster(
        self, request: metadata.DescribeClusterRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.DescribeClusterResponse:
        """Describe the cluster as a whole.

        Returns its id, controllers and brokers, and its numbers of topics and partitions. Safe to
        repeat.

        Raises:
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.DescribeClusterRequest)
        return await self._query(
            lambda node, timeout: node.metadata.DescribeCluster(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def describe_features(
        self, request: metadata.DescribeFeaturesRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.DescribeFeaturesResponse:
        """Describe the cluster's feature levels (KIP-584).

        Returns the finalized and the supported levels. Safe to repeat.

        Raises:
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.DescribeFeaturesRequest)
        return await self._query(
            lambda node, timeout: node.metadata.DescribeFeatures(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def describe_quorum(
        self, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.MetadataServiceDescribeQuorumResponse:
        """Describe the quorum as the leader sees it, or as any controller does if none leads.

        Returns the voters and observers, with their log end offsets and lag. Safe to repeat.

        Raises:
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        request = metadata.MetadataServiceDescribeQuorumRequest()
        return await self._query(
            lambda node, timeout: node.metadata.DescribeQuorum(request, timeout=timeout),
            timeout_ms,
        )

    async def describe_quorum_by_leader(
        self, timeout_ms: int = ELECTION_WAIT_MS
    ) -> DescribeQuorumResponse:
        """Describe the quorum as the leader sees it, waiting for a leader that is a voter.

        Raises:
            UnreachableError: No such leader responded in time. It is raised immediately if there is
                no majority that could elect one. The message suggests what to do.
        """
        if self.controllers.leader is None:
            status = await self._discovery.diagnose_no_leader()
            if status.state is QuorumState.NO_MAJORITY:
                raise NoMajorityError(wording.problem(status))
        request = metadata.MetadataServiceDescribeQuorumRequest()

        async def call(
            node: Node, timeout: float
        ) -> metadata.MetadataServiceDescribeQuorumResponse:
            response = await node.metadata.DescribeQuorum(request, timeout=timeout)
            quorum = response.quorum
            # A leader that is being removed is no longer a voter, and is about to resign.
            voters = [voter.node_id for voter in quorum.current_voters]
            if quorum.responder_id == quorum.leader_id and quorum.leader_id in voters:
                return response
            self._connections.avoid(node)
            raise UnreachableError(f"no leader described the quorum within {timeout_ms} ms")

        return (await self._query(call, timeout_ms)).quorum

    async def has_leader(self, timeout_ms: int) -> bool:
        """Wait for a leader that a majority confirms, and return False on timeout.

        This needs no permissions, and no connection to the leader itself.

        Raises:
            HandshakeError, WrongClusterError: See the module's docstring.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1_000):
                await self.controllers.wait_majority()
                return True
        return False

    async def describe_controllers(
        self, timeout_ms: int = SURVEY_TIMEOUT_MS, request: DescribeQuorumRequest | None = None
    ) -> Survey:
        """Ask each controller for its own state. This works without a majority.

        The client asks the addresses it knows, and then the advertised addresses of any remaining
        voters and observers. Pass the result to `klamm.quorum_status.status.combine` to get the
        state of the whole quorum.

        Args:
            timeout_ms: The timeout for each request to a controller.
            request: Selects the details that each controller includes.

        Raises:
            WrongClusterError: All addresses lead to other clusters.
        """
        return await take_survey(self.controllers, request or DescribeQuorumRequest(), timeout_ms)

    async def list_brokers(
        self, request: metadata.ListBrokersRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.ListBrokersResponse:
        """List the registered brokers, sorted by id.

        Returns one page of brokers; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.ListBrokersRequest)
        return await self._query(
            lambda node, timeout: node.metadata.ListBrokers(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def list_topics(
        self, request: metadata.ListTopicsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.ListTopicsResponse:
        """List topics without their partitions, sorted by name.

        Returns one page of topics; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.ListTopicsRequest)
        return await self._query(
            lambda node, timeout: node.metadata.ListTopics(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def describe_topics(
        self, request: metadata.DescribeTopicsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.DescribeTopicsResponse:
        """Describe topics with their configs, and each partition's leader, replicas and ISR.

        Returns one page of topics; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.DescribeTopicsRequest)
        return await self._query(
            lambda node, timeout: node.metadata.DescribeTopics(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def list_acls(
        self, request: metadata.ListAclsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.ListAclsResponse:
        """List the cluster's ACLs.

        Returns one page of ACLs; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.ListAclsRequest)
        return await self._query(
            lambda node, timeout: node.metadata.ListAcls(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def list_client_quotas(
        self, request: metadata.ListClientQuotasRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.ListClientQuotasResponse:
        """List the quotas of users, client ids and IP addresses.

        Returns one page of quotas; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.ListClientQuotasRequest)
        return await self._query(
            lambda node, timeout: node.metadata.ListClientQuotas(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def list_users(
        self, request: metadata.ListUsersRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.ListUsersResponse:
        """List the users that have SCRAM credentials.

        Returns one page of users; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.ListUsersRequest)
        return await self._query(
            lambda node, timeout: node.metadata.ListUsers(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    async def list_configs(
        self, request: metadata.ListConfigsRequest, timeout_ms: int = TIMEOUT_MS
    ) -> metadata.ListConfigsResponse:
        """List the configs that are set on brokers, groups and client metrics subscriptions.

        Returns one page of configs; `pages` iterates over all of them. Safe to repeat.

        Raises:
            CompactedError: The offset of the page token or of an `EXACT` query is no longer in the
                log.
            DefiniteError: The request was rejected, or no controller answered in time.
        """
        _check_type(request, metadata.ListConfigsRequest)
        return await self._query(
            lambda node, timeout: node.metadata.ListConfigs(request, timeout=timeout),
            timeout_ms,
            request.consistency.timeout_ms,
        )

    def watch_partitions(
        self,
        topics: Sequence[str] = (),
        resume_token: str = "",
        timeout_ms: int = TIMEOUT_MS,
        *,
        name_prefix: str = "",
        with_configs: bool = False,
    ) -> AsyncGenerator[metadata.WatchPartitionsResponse, None]:
        """Yield the current state of the partitions, and then every change, until closed.

        If the controller crashes, hangs, falls behind or loses its majority, the watch resumes on
        another controller without missing or repeating events. The client reassembles fragments, so
        one change always arrives in one response. While nothing changes, the responses contain no
        events. Safe to repeat.

        Args:
            topics: The topics to watch, which need not exist yet. If empty, watch all topics.
            resume_token: The token from the last response of an earlier watch of the same topics.
                The watch resumes after that response.
            timeout_ms: How long to keep trying other controllers after a failure.
            name_prefix: Watch only topics whose names start with this prefix.
            with_configs: Also yield CONFIG events for the topics' config overrides.

        Raises:
            ApiError: The caller is not, or is no longer, authorized for one of the topics.
            UnreachableError: No controller with a majority responded for `timeout_ms`.
            CompactedError: The next changes are no longer in the log, or the cluster was restored
                or recovered. Start a new watch.
            RolledBackError: The cluster's offset or epoch went backwards. Start a new watch.
            BadRequestError: The token is corrupt, or belongs to other topics or another cluster.
        """
        if isinstance(topics, str):
            raise TypeError(f"topics must be a list of names, such as [{topics!r}]")

        def call(
            node: Node, last: metadata.WatchPartitionsResponse | None
        ) -> "Stream[metadata.WatchPartitionsResponse]":
            token = resume_token if last is None else last.resume_token
            request = metadata.WatchPartitionsRequest(
                topics=topics,
                resume_token=token,
                name_prefix=name_prefix,
                with_configs=with_configs,
            )
            return node.metadata.WatchPartitions(request)

        return self._follow(call, WATCH_SILENCE_MS_MAX, timeout_ms)

    def watch(
        self,
        from_offset: int,
        progress_interval_ms: int = 1_000,
        timeout_ms: int = TIMEOUT_MS,
        kinds: Sequence[str] = (),
        allow_stale: bool = False,
    ) -> AsyncGenerator[metadata.WatchResponse, None]:
        """Yield each metadata record exactly once, starting at `from_offset`, until closed.

        WatchRequest documents the arguments. Failover works as in `watch_partitions`. To resume in
        another process, pass the last `response.header.offset`, and check that `header.cluster_uid`
        has not changed. Safe to repeat.

        If `from_offset` is -1, the first response arrives immediately and contains no events. The
        watch then delivers every change requested after that response.

        Raises:
            BadRequestError: `from_offset` is past the end of the log.
            UnreachableError: No controller with a majority responded for `timeout_ms`.
            CompactedError: The next records are no longer in the log.
            RolledBackError: The cluster's offset or epoch went backwards. This is not checked with
                `allow_stale`.
        """
        # Always request progress responses, to tell a hung controller from an idle one.
        interval_ms = progress_interval_ms or 1_000

        def call(
            node: Node, last: metadata.WatchResponse | None
        ) -> "Stream[metadata.WatchResponse]":
            request = metadata.WatchRequest(
                from_offset=from_offset if last is None else last.header.offset,
                progress_interval_ms=interval_ms,
                kinds=kinds,
                allow_stale=allow_stale,
            )
            return node.metadata.Watch(request)

        return self._follow(
            call, interval_ms + WATCH_SILENCE_MS_MAX, timeout_ms, allow_stale=allow_stale
        )

    async def backup(self, timeout_ms: int = TIMEOUT_MS) -> AsyncIterator[metadata.BackupResponse]:
        """Yield the chunks of a backup that includes everything committed before this call.

        If the controller fails partway, the backup restarts on another controller. When a chunk has
        offset 0, discard any earlier chunks. Safe to repeat.

        Raises:
            UnreachableError: No controller has sent a chunk for `timeout_ms`.
        """
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while True:
            node = self._connections.any()
            call = node.metadata.Backup(metadata.BackupRequest())
            try:
                last = False
                while not last:
                    response = await self._await_checked(node, _next(call, BACKUP_SILENCE_MS_MAX))
                    yield response
                    last = response.last
                    deadline_ms = self._clock.monotonic_ms() + timeout_ms
                return
            except KlammError as error:
                if not _is_retriable(error):
                    raise
                if self._clock.monotonic_ms() >= deadline_ms:
                    why = await self._explain()
                    raise UnreachableError(f"no controller could send a backup: {why}") from error
            finally:
                call.cancel()
            self._connections.try_another()
            await asyncio.sleep(RETRY_PAUSE_MS[1] / 1_000)

    # ── Retries ───────────────────────────────────────────────────────────────────────────────

    async def _follow(
        self,
        start: Callable[[Node, WatchResponseT | None], "Stream[WatchResponseT]"],
        silence_ms_max: int,
        timeout_ms: int,
        *,
        allow_stale: bool = False,
    ) -> AsyncGenerator[WatchResponseT, None]:
        """Yield a watch's responses, switching controllers whenever one fails.

        If a controller fails in the middle of a fragmented response, the next controller resends
        all of its fragments.

        Args:
            start: Opens a stream that resumes after the given response, which is None at first.
            allow_stale: Whether the watch accepts responses from a controller that is behind.
        """
        last: WatchResponseT | None = None
        epoch = NO_EPOCH
        compacted: CompactedError | None = None
        failures = 0
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while True:
            node = self._connections.any()
            call = start(node, last)
            try:
                while True:
                    response = await self._await_checked(node, _next_joined(call, silence_ms_max))
                    if last is not None and response.header.leader_id != last.header.leader_id:
                        self._discovery.refresh_soon()  # The leader may have been removed.
                    if not allow_stale:
                        epoch = _checked_epoch(epoch, response.header)
                    last = response
                    yield last
                    failures = 0
                    compacted = None
                    deadline_ms = self._clock.monotonic_ms() + timeout_ms
            except BadRequestError as error:
                if last is None or allow_stale:
                    raise
                # The request was valid before, and the cluster itself supplied the position. So the
                # cluster must have been rolled back.
                raise RolledBackError(str(error)) from error
            except KlammError as error:
                failures += 1
                if isinstance(error, CompactedError):  # Another controller may have a longer log.
                    compacted = error
                    if failures >= len(self._connections.addresses):
                        raise
                elif not _is_retriable(error):
                    raise
                if self._clock.monotonic_ms() >= deadline_ms:
                    # The time ran out on controllers that did not respond.
                    if compacted is not None:
                        raise compacted from None
                    why = await self._explain()
                    raise UnreachableError(
                        f"no controller has sent metadata for {timeout_ms} ms: {why}"
                    ) from error
            finally:
                call.cancel()
            self._connections.avoid(node)
            await asyncio.sleep(RETRY_PAUSE_MS[1] / 1_000)

    async def _change(
        self, call: Callable[[Node, float], Awaitable[Response]], timeout_ms: int, effect: _Effect
    ) -> Response:
        """Send a change to the leader, and retry it as long as that is safe and there is time."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        indefinite_error: IndefiniteError | None = (
            None  # Set once an attempt may have taken effect.
        )

        async def attempt() -> Response:
            nonlocal indefinite_error
            try:
                return await self._call_leader(call, deadline_ms)
            except IndefiniteError as error:
                indefinite_error = error
                raise

        retrying = self._retry_policy(deadline_ms, after_unknown=effect is not _Effect.UNGUARDED)
        try:
            return await retrying(attempt)
        except IndefiniteError as error:
            if effect is _Effect.NONE:
                why = f"the active controller did not respond within {timeout_ms} ms: {error}"
                raise UnreachableError(why) from error
            if isinstance(error, CommitUnknownError):
                raise
            why = f"the response was lost; the change may have been applied ({error})"
            raise CommitUnknownError(why) from error
        except DefiniteError as error:
            if indefinite_error is None or effect is _Effect.NONE:
                raise
            why = (
                f"an earlier attempt may have taken effect ({indefinite_error}); the last attempt "
                f"failed: {error}"
            )
            raise CommitUnknownError(why) from error

    async def _call_leader(
        self, call: Callable[[Node, float], Awaitable[Response]], deadline_ms: int
    ) -> Response:
        """Find the leader, and call it once."""
        leader = await self.controllers.find(self._remaining_ms(deadline_ms))
        node = self._connections.node(leader.address)
        try:
            return await self._while_leading(
                leader, call(node, self._remaining_ms(deadline_ms) / 1_000)
            )
        except grpc.aio.AioRpcError as error:
            failure = self._discovery.on_failure(node, from_call(error))
            self._on_error(leader, failure)
            raise failure from None

    async def _while_leading(self, leader: Leader, call: Awaitable[Response]) -> Response:
        """Await a call's response, but give up shortly after another leader is elected.

        A paused leader keeps its connections open, so the call would otherwise hang until its
        deadline.
        """
        response = asyncio.ensure_future(call)
        replaced = asyncio.ensure_future(self.controllers.wait_other_leader(leader.address))
        successor = asyncio.ensure_future(self.controllers.wait_successor(leader, SLOW_CALL_MS))
        try:
            await asyncio.wait((response, replaced), return_when=asyncio.FIRST_COMPLETED)
            if not response.done():
                await asyncio.wait((response,), timeout=REPLACED_GRACE_MS / 1_000)
            if not response.done():
                raise ConnectionLostError(f"{leader.address} was replaced before it responded")
            return response.result()
        finally:
            for task in (response, replaced, successor):
                task.cancel()

    async def _query(
        self, call: Callable[[Node, float], Awaitable[Response]], timeout_ms: int, wait_ms: int = 0
    ) -> Response:
        """Send a query to any controller, and to another one if that fails or is slow.

        Args:
            wait_ms: How long the request allows a controller to wait before it responds.

        Raises:
            NoMetadataError: One controller has no metadata yet, and all the others failed too.
            UnreachableError: No controller answered within `timeout_ms`.
        """
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        failures: dict[str, KlammError] = {}  # The most recent failure at each address.

        def lacks_metadata() -> bool:
            return any(isinstance(failure, NoMetadataError) for failure in failures.values())

        def is_hopeless(_: RetryCallState) -> bool:
            return lacks_metadata() and failures.keys() >= set(self._connections.addresses)

        async def attempt() -> Response:
            node = self._connections.any()
            queries = [asyncio.create_task(query(node))]
            try:
                done, _ = await asyncio.wait(queries, timeout=SLOW_QUERY_MS / 1_000)
                if not done and len(self._connections.addresses) > 1:
                    self._connections.avoid(node)
                    queries.append(asyncio.create_task(query(self._connections.any())))
                for first in asyncio.as_completed(queries):
                    with suppress(KlammError):
                        return await first
                return queries[0].result()
            finally:
                for task in queries:
                    task.cancel()

        async def query(node: Node) -> Response:
            timeout = min(self._remaining_ms(deadline_ms), wait_ms + READ_ATTEMPT_MS_MAX) / 1_000
            try:
                return await self._await_checked(node, call(node, timeout))
            except KlammError as error:
                failures[node.address] = error
                self._connections.avoid(node)
                raise

        try:
            return await self._retry_policy(deadline_ms, after_unknown=True, stop=is_hopeless)(
                attempt
            )
        except HandshakeError:
            raise
        except (ConnectionLostError, CommitUnknownError, UnreachableError) as error:
            if lacks_metadata():
                why = self._connections.describe()
                raise NoMetadataError(f"no controller could answer the query: {why}") from error
            why = await self._explain()
            raise UnreachableError(
                f"no controller could answer the query within {timeout_ms} ms: {why}"
            ) from error

    async def _await_checked(self, node: Node, pending: Awaitable[Response]) -> Response:
        """Await the response to a query, and check that it comes from the client's cluster.

        Raises:
            KlammError: The query has failed, or has reached another cluster.
        """
        was_connected = node.is_connected
        try:
            response = await pending
        except (grpc.aio.AioRpcError, KlammError) as error:
            failure = error if isinstance(error, KlammError) else from_call(error)
            failure = self._discovery.on_failure(node, failure)
            is_new = time.monotonic() - node.opened_s < RECONNECT_PAUSE_S
            if was_connected and not is_new and _is_retriable(failure):
                self._connections.try_new_connection(node)
            if isinstance(failure, UnreachableError):
                self._connections.mark_unreachable(node.address)
                self._connections.check_tls_errors()
            raise failure from None
        self._discovery.on_response(node, getattr(response, "header", metadata.ResponseHeader()))
        return response

    async def _explain(self) -> str:
        """Return an explanation of why a query failed on every controller.

        Raises:
            WrongClusterError: Only another cluster responds.
        """
        failures = self._connections.describe()
        # A query that waits for a leader just times out, so ask separately for the reason.
        status = await self._discovery.diagnose_no_leader()
        if status.state in (QuorumState.NO_MAJORITY, QuorumState.NO_LEADER):
            return self._connections.describe()
        self._discovery.check_not_replaced()
        return failures

    def _retry_policy(
        self,
        deadline_ms: int,
        *,
        after_unknown: bool,
        stop: Callable[[RetryCallState], bool] = stop_never,
    ) -> AsyncRetrying:
        """Build the retry policy for one call.

        Args:
            after_unknown: Whether to retry even after an attempt whose outcome is unknown.
            stop: Returns True to give up before the deadline.
        """

        def is_over(attempts: RetryCallState) -> bool:
            return stop(attempts) or self._clock.monotonic_ms() + RETRY_PAUSE_MS[1] >= deadline_ms

        def may_retry(error: BaseException) -> bool:
            return _is_retriable(error) and (after_unknown or isinstance(error, DefiniteError))

        return AsyncRetrying(
            retry=retry_if_exception(may_retry),
            stop=is_over,
            wait=_pause_s,
            reraise=True,
        )

    def _on_error(self, leader: Leader, error: KlammError) -> None:
        match error:
            case NotControllerError():
                self.controllers.on_leader_refused(leader, error)
            case UnreachableError() | ConnectionLostError():
                self.controllers.leader_lost(leader)

    def _remaining_ms(self, deadline_ms: int) -> int:
        return max(1, deadline_ms - self._clock.monotonic_ms())


def _check_type(request: object, expected: type[Message]) -> None:
    """Check that the request is the message that the call takes.

    Raises:
        TypeError: The request has another type. gRPC would send an empty message instead.
    """
    if not isinstance(request, expected):
        hint = f"; use {expected.__name__}(**request)" if isinstance(request, dict) else ""
        raise TypeError(
            f"request must be a {expected.__name__}, got {type(request).__name__}{hint}"
        )


def _pause_s(attempts: RetryCallState) -> float:
    error = None if attempts.outcome is None else attempts.outcome.exception()
    moved = isinstance(error, NotControllerError | UnreachableError | ConnectionLostError)
    if moved and attempts.attempt_number <= IMMEDIATE_RETRIES:
        return 0
    if isinstance(error, OverloadedError) and attempts.attempt_number == 1:
        return _first_pause_s(attempts)
    return _usual_pause_s(attempts)


_first_pause_s = wait_random(*(ms / 1_000 for ms in FIRST_PAUSE_MS))
_usual_pause_s = wait_random(*(ms / 1_000 for ms in RETRY_PAUSE_MS))


async def _next(call: "Stream[Response]", silence_ms_max: int) -> Response:
    """Read the next response from a stream.

    Raises:
        KlammError: The stream ended, failed, or was silent too long.
    """
    try:
        async with asyncio.timeout(silence_ms_max / 1_000):
            response = await call.read()
    except TimeoutError:
        raise ConnectionLostError(f"no response for {silence_ms_max} ms") from None
    except grpc.aio.AioRpcError as error:
        raise from_call(error) from None
    if not isinstance(response, Message):
        raise ConnectionLostError("the stream ended unexpectedly")
    return cast("Response", response)


async def _next_joined(call: "Stream[WatchResponseT]", silence_ms_max: int) -> WatchResponseT:
    """Read a watch's next complete response, joining any fragments. Raises like `_next`."""
    response = await _next(call, silence_ms_max)
    if not response.fragment:
        return response
    joined = type(response)()
    while response.fragment:
        joined.events.extend(response.events)
        response = await _next(call, silence_ms_max)
    joined.MergeFrom(response)
    return joined


def _checked_epoch(latest: Epoch, header: metadata.ResponseHeader) -> Epoch:
    """Return the highest epoch in which a watch has seen a leader, given a new response header.

    A candidate's epoch does not count, because the majority may never adopt it.

    Raises:
        RolledBackError: The controller reports a lower epoch, even though it has caught up with a
            leader that a majority confirms.
    """
    if header.epoch < latest:
        raise RolledBackError(f"epoch {header.epoch} after epoch {latest}")
    return latest if header.leader_id == NO_NODE else Epoch(header.epoch)


def _is_retriable(error: BaseException) -> bool:
    """Whether a retry, possibly at another controller, may succeed."""
    transient = (NotControllerError, OverloadedError, UnreachableError, IndefiniteError)
    return isinstance(error, transient) and not isinstance(error, HandshakeError)
