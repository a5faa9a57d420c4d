"""`Quorum`, the interface through which a controller uses the replicated log.

quorum = Quorum.open(config, files=…, clock=…, rng=…)       recovers from the disk
server.add(SERVICE, quorum.register)                        before the server starts
await quorum.run(machine)                                   until cancelled
await quorum.resign(…); …; await quorum.close()             orderly shutdown

An error is either definite (nothing was appended) or indefinite (the records may still be
committed); see `klamm/common/errors.py`.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence

import grpc.aio

from controller.quorum.disk.store import LogStore
from controller.quorum.driver import QuorumDriver
from controller.quorum.endpoint_directory import EndpointDirectory
from controller.quorum.explanations import why_no_leader, why_no_vote, with_blocking_claim
from controller.quorum.quorum_config import QuorumConfig
from controller.quorum.shared_reads import SharedReads
from controller.quorum.state_machine import (
    Peer,
    SnapshotPoint,
    StateMachine,
    TransferResult,
)
from controller.quorum.wire import probe
from controller.quorum.wire.observers import Observers
from controller.quorum.wire.peers import GrpcPeers
from controller.quorum.wire.service import READ_INDEX_MS, QuorumService
from controller.raft import membership
from controller.raft.effects import TransferRefusal
from controller.raft.events import (
    LivenessCheckRequested,
    Moment,
    ResignRequested,
    SnapshotWritten,
    TrimRequested,
)
from controller.raft.snapshots import CreationVerdict, may_create
from controller.raft.state import LocalSnapshot, restore
from controller.raft.voters import ReplicaKey, VoterChange, VoterSet, voters_at
from klamm.common.clock import Clock
from klamm.common.errors import (
    ApiError,
    ErrorCode,
    IndefiniteError,
    KlammError,
    NotControllerError,
    OverloadedError,
    UnreachableError,
)
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.config.listeners import format_address
from klamm.metadata.features import Supported
from klamm.metadata.records import Endpoint
from klamm.quorum_status import wording
from klamm.quorum_status.reasons import NoLeader, NoVote
from klamm.rpc.transport import Transport
from klamm.storage.epochs import EpochChain
from klamm.storage.files import Files
from klamm.storage.log import LogConfig
from klamm.storage.records import NewRecord
from klamm.storage.snapshot import SnapshotFiles
from klamm.telemetry import logs, metrics
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc

SERVICE = "klamm.v1.QuorumService"

CONFIRM_MS = 2_000
"""Default time to wait for a majority to confirm leadership. It equals the default fetch
timeout."""

READ_RETRY_S = (0.002, 0.05)
"""Initial and maximum backoff between attempts to get a read index."""

_log = logs.logger("controller.quorum")


class Quorum:
    """A member of the quorum, with its disk and connections. All methods run on one event loop."""

    def __init__(
        self,
        config: QuorumConfig,
        *,
        store: LogStore,
        peers: GrpcPeers,
        driver: QuorumDriver,
        observers: Observers,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._store = store
        self._peers = peers
        self._driver = driver
        self._clock = clock
        self._rng = rng
        self._shared_reads = SharedReads(self._request_read_index)
        self._service = QuorumService(config.cluster_id, driver, store, observers, clock)
        self._service.add_endpoint = peers.add_endpoint
        self._service.links = peers.links
        self._service.on_fetch = peers.on_fetch
        self._service.no_vote = lambda: self.no_vote
        self.no_vote_while_joining: Callable[[], NoVote | None] = lambda: None
        """A hook for auto-join. If it returns a reason, `no_vote` reports that reason instead."""

    @classmethod
    def open(
        cls,
        config: QuorumConfig,
        *,
        files: Files,
        clock: Clock,
        rng: random.Random,
        transport: Transport | None = None,
        resumed_ms: Callable[[], int | None] = lambda: None,
    ) -> "Quorum":
        """Recover this controller's Raft state from disk. Requires a running event loop.

        Args:
            config: Identity, peers, and where the log is.
            files: The disk.
            clock, rng: The sources of time and of timeout jitter.
            transport: Opens connections to other controllers. None means plaintext.
            resumed_ms: Returns `RunningClock.resumed_ms`, if `clock` stops during process pauses.

        Raises:
            StartError: The log or the vote is damaged, lost or unreadable.
        """
        store = _open_store(config, files, clock)
        loaded = store.load()
        moment = Moment(now_ms=clock.monotonic_ms(), random=rng.random())
        state = restore(
            config.raft,
            loaded.saved,
            loaded.log,
            loaded.voters,
            moment,
            snapshots=loaded.snapshots,
            recovery_reason=loaded.recovery_reason,
        )
        peers = GrpcPeers(
            me=config.raft.key,
            cluster_id=config.cluster_id,
            request_timeout_ms=config.request_timeout_ms,
            endpoint=config.raft.endpoint,
            bootstrap=config.bootstrap,
            configured=config.raft.voters,
            transport=transport,
            pings=config.raft.fast_failover,
        )
        driver = QuorumDriver(
            state,
            store=store,
            peers=peers,
            clock=clock,
            rng=rng,
            has_static_voters=config.has_static_voters,
            resumed_ms=resumed_ms,
        )
        return cls(
            config,
            store=store,
            peers=peers,
            driver=driver,
            observers=Observers(clock),
            clock=clock,
            rng=rng,
        )

    def register(self, server: grpc.aio.Server) -> None:
        """Add QuorumService to the server."""
        pb_grpc.add_QuorumServiceServicer_to_server(self._service, server)

    async def run(self, machine: StateMachine) -> None:
        """Take part in the quorum until cancelled.

        Raises:
            StorageError: The disk failed. The process must exit; the next start checks the disk.
        """
        await self._driver.run(machine)

    async def close(self) -> None:
        """Close the connections and the log, after `run` has ended."""
        await self._peers.close()
        self._store.close()

    @property
    def node_id(self) -> NodeId:
        return self._config.raft.me

    @property
    def cluster_id(self) -> str:
        return self._config.cluster_id

    @property
    def leader(self) -> NodeId:
        """The leader's id, or NO_NODE if there is no known leader or contact with it was lost."""
        return self._driver.state.leader

    @property
    def epoch(self) -> Epoch:
        return self._driver.state.epoch

    @property
    def role(self) -> str:
        """The role's name: unattached, follower, prospective, candidate, leader or resigned."""
        return self._driver.state.role_name

    @property
    def recovering(self) -> str:
        """Why this voter must recover its log before voting, or an empty string if it need not."""
        recovering = self._driver.state.recovering
        return "" if recovering is None else recovering.reason

    @property
    def high_watermark(self) -> Offset:
        """The offset just after the last record that this controller knows to be committed."""
        return self._driver.state.high_watermark

    @property
    def log_start_offset(self) -> Offset:
        return self._driver.state.log.start_offset

    @property
    def log_end(self) -> OffsetAndEpoch:
        return self._driver.state.log.end

    @property
    def log_bytes(self) -> int:
        """Size of the log on this disk, without snapshots."""
        return self._store.size_bytes

    def is_full(self) -> bool:
        """Whether the disk has no space for the log to grow.

        Raises:
            StorageError: The free space could not be determined.
        """
        return self._store.is_full()

    @property
    def snapshots(self) -> tuple[LocalSnapshot, ...]:
        """The snapshots on this disk, the oldest first."""
        return self._driver.state.snapshots

    @property
    def damaged_snapshots(self) -> frozenset[OffsetAndEpoch]:
        """The damaged snapshots on this disk. If there are any, write a new snapshot."""
        return self._store.snapshot_scrub.damaged

    @property
    def snapshot_files(self) -> SnapshotFiles:
        """The snapshot files. To add one, write it in full and then call `finish` in a thread."""
        return self._store.snapshots

    def snapshot_point(self, end_offset: Offset) -> SnapshotPoint | None:
        """Return the id and voters for a snapshot that ends at `end_offset`.

        Returns None if that snapshot already exists or the log has been trimmed past it.

        Raises:
            ValueError: That offset is not committed, or is within a batch.
        """
        state = self._driver.state
        if end_offset <= state.log.start_offset:
            return None
        if end_offset > state.high_watermark:
            raise ValueError(
                f"offset {end_offset} is above the high watermark {state.high_watermark}"
            )
        epoch = state.log.epoch_at(Offset(end_offset - 1))
        snapshot_id = OffsetAndEpoch(epoch=epoch, offset=end_offset)
        if may_create(state, snapshot_id) is CreationVerdict.REDUNDANT:
            return None
        if not self._driver.ends_batch(end_offset):
            raise ValueError(f"offset {end_offset} is in the middle of a batch")
        voters = voters_at(state.voter_history, end_offset)
        return SnapshotPoint(snapshot_id=snapshot_id, voters=voters)

    def on_snapshot_written(self, snapshot_id: OffsetAndEpoch, size_bytes: int) -> None:
        """Report a new snapshot, which is complete and durable, and has its final name."""
        self._driver.post(SnapshotWritten(snapshot_id=snapshot_id, size_bytes=size_bytes))

    def trim(self, to: OffsetAndEpoch) -> bool:
        """Advance the log start to this snapshot, so that older snapshots and segments get deleted.

        Returns False and does nothing while another node is catching up from an older snapshot.
        """
        if self._service.downloads.any_before(to):
            return False
        self._driver.post(TrimRequested(to))
        return True

    @property
    def peers(self) -> tuple[Peer, ...]:
        """All voters, including this one, by id."""
        state = self._driver.state
        return tuple(
            Peer(
                node_id=voter.node_id,
                address=format_address(voter.endpoint.host, voter.endpoint.port),
            )
            for voter in membership.voters_to_contact(state).voters
            if voter.endpoint is not None
        )

    @property
    def unreachable(self) -> tuple[Peer, ...]:
        """The `peers` to which this controller has no connection now."""
        return tuple(peer for peer in self.peers if peer.node_id in self._peers.unreachable())

    @property
    def silent(self) -> tuple[Peer, ...]:
        """The `peers` that have stopped responding, even if their connections are still open."""
        return tuple(peer for peer in self.peers if peer.node_id in self._peers.silent())

    @property
    def leader_in_lower_epoch(self) -> tuple[NodeId, Epoch] | None:
        """The leader and epoch that other voters follow, if we are leaderless in a later epoch.

        Normally the other voters would soon move to our epoch, so this persists only if they do not
        accept this controller as a voter.
        """
        return self._peers.leader_in_lower_epoch() if self.leader == NO_NODE else None

    @property
    def foreign(self) -> tuple[Peer, ...]:
        """The voters whose addresses are answered by a controller from a different cluster."""
        return tuple(peer for peer in self.peers if peer.node_id in self._peers.foreign())

    @property
    def no_leader(self) -> NoLeader | None:
        """Why this controller has no known leader, or None if it has one."""
        if self.leader != NO_NODE:
            return None
        has_log = self.log_end.offset > 0
        # After a restart, even an old removal is not known to be committed, so the removed
        # controller is contacted again. Its vote does not count, though.
        voters = [peer for peer in self.peers if peer.node_id in self.voters.ids]
        missing = [peer for peer in voters if peer in (*self.unreachable, *self.silent)]
        foreign = [peer for peer in voters if peer in self.foreign]
        why = why_no_leader(
            voters, missing, self.leader_in_lower_epoch, has_log=has_log, foreign=foreign
        )
        return self._with_blocking_claim(why, voters)

    def _with_blocking_claim(self, why: NoLeader, voters: Sequence[Peer]) -> NoLeader:
        return with_blocking_claim(why, self._driver.state, voters, self._clock.monotonic_ms())

    @property
    def no_leader_reason(self) -> str:
        """A user-facing explanation of `no_leader` with advice, or "" if there is a leader."""
        why = self.no_leader
        return "" if why is None else wording.no_leader(self.node_id, why)

    @property
    def no_vote(self) -> NoVote | None:
        """Why this controller cannot vote, or None if it can."""
        now_ms = self._clock.monotonic_ms()
        return self.no_vote_while_joining() or why_no_vote(self._driver.state, now_ms)

    @property
    def no_vote_reason(self) -> str:
        """A user-facing explanation of `no_vote` with advice, or "" if this controller can vote."""
        why = self.no_vote
        return "" if why is None else wording.no_vote(self.node_id, why)

    def propose(
        self,
        epoch: Epoch,
        base_offset: Offset,
        records: Sequence[NewRecord],
        commit_ms: int | None = None,
    ) -> Awaitable[Offset]:
        """Append the records as one atomic batch at exactly `base_offset`.

        The proposal is queued as soon as you call this method, even before you await the result.
        Proposals are appended in call order, so you can pipeline several, each starting where the
        previous one ends.

        Args:
            commit_ms: How long to wait for the commit. If None, wait only for the append.

        Returns:
            The end offset of the records.

        Raises:
            NotControllerError: This controller does not lead `epoch`, or has not claimed it yet.
            LogMovedError: The log ends at a different offset.
            OverloadedError: Too much is queued or uncommitted, or leadership is being transferred.
            ApiError: The proposal exceeds PROPOSAL_BYTES_MAX or PROPOSAL_RECORDS_MAX.
            CommitUnknownError: See `wait_committed`.
        """
        return self._driver.calls.proposals.add(epoch, base_offset, tuple(records), commit_ms)

    @property
    def refused_proposals(self) -> int:
        """A counter that increases when proposals are rejected, before their callers are notified.

        If it changes, any decision that was based on a pending proposal must be recomputed, even if
        the log happens to end at the expected offset.
        """
        return self._driver.calls.proposals.refused_proposals

    async def check_endpoint(self, voter: NodeId, endpoint: Endpoint, timeout_ms: int) -> None:
        """Check that the controller at `endpoint` is `voter` and belongs to this cluster.

        Raises:
            ApiError: Nothing responds at the endpoint, or a different node does.
        """
        await probe.check_endpoint(
            self._peers.connect,
            cluster_id=self.cluster_id,
            voter=voter,
            endpoint=endpoint,
            timeout_ms=timeout_ms,
        )

    async def supported_by(self, voter: Peer, timeout_ms: int) -> Supported:
        """Ask a voter which features it supports.

        Raises:
            ApiError: The voter did not respond in time, or a different node responded.
        """
        return await probe.supported_by(
            self._peers.connect, cluster_id=self.cluster_id, peer=voter, timeout_ms=timeout_ms
        )

    async def check_liveness(self, change: VoterChange, timeout_ms: int) -> int:
        """Run a liveness check to find out which members of the proposed voter set are alive.

        Waits until more responses would make no difference, the epoch ends, or the timeout has
        passed. It never waits for a voter that `change` removes.

        Returns:
            The round of the liveness check, for `preview_voters` and `change_voters`.
        """
        epoch = self.epoch
        liveness_round = membership.next_round(self._driver.state)
        self._driver.post(LivenessCheckRequested())

        def is_over() -> bool:
            if self.leader != self.node_id or self.epoch != epoch:
                return True
            return not self.preview_voters(change, liveness_round).awaits_responses

        await self._driver.wait_until(is_over, timeout_ms)
        return liveness_round

    async def change_voters(self, change: VoterChange, liveness_round: int | None) -> Offset:
        """Append a Voters record for `change`, and return its end offset.

        The change takes effect immediately, but is not yet committed. A no-op change succeeds. A
        majority of the new voter set must have answered `liveness_round`, which `check_liveness`
        returns.

        Raises:
            NotControllerError: This controller is not the leader.
            VotersUnchangedError: The change was rejected.
            OverloadedError: The driver's queue is full.
        """
        return await self._driver.calls.change_voters(change, liveness_round)

    @property
    def voters(self) -> VoterSet:
        """The latest set of voters in this controller's log, committed or not."""
        return membership.current_voters(self._driver.state)

    @property
    def lost_voters(self) -> tuple[NodeId, ...]:
        """The unhealthy voters (see `membership.FaultTolerance`). Meaningful only on the leader."""
        return membership.unhealthy(self._driver.state, self.voters, self._moment())

    def preview_voters(
        self, change: VoterChange, liveness_round: int | None = None
    ) -> membership.Preview:
        """Return what a voter change would do, without applying it."""
        return membership.preview(self._driver.state, change, self._moment(), liveness_round)

    def not_ready(self, key: ReplicaKey) -> membership.Refused | None:
        """Return why this replica cannot become a voter yet, or None if it can."""
        return membership.not_ready(self._driver.state, key, self._moment())

    @property
    def endpoint_directory(self) -> EndpointDirectory:
        """The disks and endpoints that controllers have advertised."""
        return self._service.endpoint_directory

    def _moment(self) -> Moment:
        return Moment(now_ms=self._clock.monotonic_ms(), random=0.0)

    async def wait_committed(self, epoch: Epoch, end_offset: Offset, timeout_ms: int) -> None:
        """Wait until the records proposed in `epoch` before `end_offset` are committed.

        They have been passed to `on_commit` by the time this returns.

        Raises:
            CommitUnknownError: The epoch ended or the timeout passed. The records may still be
                committed.
        """
        await self._driver.applier.wait(epoch, end_offset, timeout_ms)

    async def read_index(self, timeout_ms: int) -> Offset:
        """Return the read index: the high watermark of a leader confirmed after this call started.

        A read is linearizable if it uses a state that includes the log up to this offset. A standby
        gets the index from the leader, with one request for many concurrent reads.

        Raises:
            UnreachableError: No leader confirmed it in time.
        """
        pause_s, pause_s_max = READ_RETRY_S
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                # Retry by hand, because tenacity's overhead exceeds the cost of the read itself.
                while (found := await self._try_read_index()) is None:
                    await asyncio.sleep(self._rng.uniform(0, pause_s))
                    pause_s = min(2 * pause_s, pause_s_max)
        except TimeoutError:
            why = f"no leader confirmed a read within {timeout_ms} ms"
            if reason := self.no_leader_reason:
                why += f": {reason}"
            raise UnreachableError(why) from None
        return found

    async def confirm_leadership(self, epoch: Epoch, timeout_ms: int = CONFIRM_MS) -> None:
        """Wait for a majority to confirm that this controller still leads `epoch`.

        Success proves that no newer leader had committed anything when the call started.

        Raises:
            NotControllerError: This controller no longer leads `epoch`.
            UnreachableError: No majority confirmed it in time.
            OverloadedError: The driver's queue is full.
        """
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                await self._driver.calls.read_index()
        except TimeoutError:
            raise UnreachableError(
                f"no majority confirmed within {timeout_ms} ms that controller {self.node_id} "
                "is still the leader"
            ) from None
        if self.epoch != epoch:
            raise NotControllerError(self.leader, self.epoch)

    async def _try_read_index(self) -> Offset | None:
        if self.leader == self.node_id:
            try:
                return await self._driver.calls.read_index()
            except (NotControllerError, OverloadedError):
                return None
        return await self._shared_reads.read_index()

    async def _request_read_index(self) -> Offset | None:
        """Ask the leader for the read index. Returns None if the read should be tried again."""
        if self.leader in (NO_NODE, self.node_id):
            return None
        timeout_ms = READ_INDEX_MS + self._config.request_timeout_ms
        request = asyncio.create_task(self._peers.read_index(self.leader, timeout_ms / 1_000))
        replaced = asyncio.create_task(self.wait_leader(self.epoch, timeout_ms))
        # Also watch for a new leader: a dead machine never responds, and later reads wait for this
        # request to end.
        try:
            await asyncio.wait((request, replaced), return_when=asyncio.FIRST_COMPLETED)
            response = request.result() if request.done() else None
        finally:
            request.cancel()
            replaced.cancel()
        if response is None or response.error != pb.QUORUM_ERROR_UNSPECIFIED:
            return None
        return Offset(response.offset)

    def read_committed(self, start_offset: Offset, max_bytes: int) -> bytes:
        """Read whole committed batches, beginning with the one that contains `start_offset`.

        Raises:
            CompactedError: The log begins after `start_offset`.
        """
        return self._driver.read_committed(start_offset, max_bytes)

    @property
    def stored_log(self) -> EpochChain | None:
        """The offsets and epochs of the log on this disk; None while it is being changed."""
        return self._driver.stored_log

    def read_stored(self, start_offset: Offset, max_bytes: int) -> bytes:
        """Read whole batches from an offset within `stored_log`, committed or not."""
        return self._driver.read_stored(start_offset, max_bytes)

    async def wait_high_watermark(self, above: Offset, timeout_ms: int) -> None:
        """Return when the high watermark is greater than `above`, or the timeout has passed."""
        await self._driver.wait_high_watermark(above, timeout_ms)

    async def wait_leader(self, after_epoch: int, timeout_ms: int) -> None:
        """Return when a leader of a later epoch is known, or the timeout has passed."""
        await self._driver.wait_until(
            lambda: self.leader != NO_NODE and self.epoch > after_epoch, timeout_ms
        )

    def report_resigned_brokers(self, brokers: Callable[[], Sequence[NodeId]]) -> None:
        """Include the ids that this function returns in every description of the quorum, as the
        brokers that have resigned. Only the leader knows them."""
        self._service.resigned_brokers = brokers

    def report_failing_tasks(self, failing_tasks: Callable[[], Sequence[str]]) -> None:
        """Include the names that this function returns in every description of the quorum.

        DescribeQuorum carries them because it does not read the metadata, and so keeps working
        whatever is wrong with the metadata.
        """
        self._service.failing_tasks = failing_tasks

    def report_unresponsive_brokers(self, brokers: Callable[[], Sequence[NodeId]]) -> None:
        """Include the broker ids that this function returns in every description of the quorum.

        DescribeQuorum carries them because only the leader receives heartbeats, whereas any
        controller answers DescribeCluster.
        """
        self._service.unresponsive_brokers = brokers

    def watch_check_ins(self, on_check_in: Callable[[NodeId, bool], None]) -> None:
        """Call this function with each broker that checks in, and whether it ignores ACLs."""
        self._service.on_check_in = on_check_in

    def report_stuck_brokers(self, brokers: Callable[[], Sequence[NodeId]]) -> None:
        """Include the ids that this function returns in every description of the quorum, as the
        brokers whose metadata is stuck. Only the leader knows them."""
        self._service.stuck_brokers = brokers

    async def describe(self, timeout_ms: int) -> pb.DescribeQuorumResponse:
        """Describe the quorum as the leader sees it.

        A standby asks the leader, and falls back to its own view if that fails.
        """
        leader = self.leader
        if timeout_ms > 0 and leader not in (NO_NODE, self.node_id):
            response = await self._peers.describe(leader, timeout_ms / 1_000)
            if response is not None and response.leader_id == leader:
                return response
        return self._service.describe()

    async def transfer(self, to: NodeId, timeout_ms: int) -> TransferResult:
        """Transfer leadership to `to`, and wait until it has committed its first record as leader.

        Earlier proposals are committed first, and new ones fail with OverloadedError during the
        transfer. Nothing happens if `to` is already the leader.

        Raises:
            NotControllerError: This controller is not the leader.
            ApiError: VOTER_NOT_FOUND if `to` is not a voter. PREFERRED_LEADER_NOT_AVAILABLE if it
                is unresponsive or lagging, in which case this controller remains the leader.
                REASSIGNMENT_IN_PROGRESS if another transfer is running. NEW_LEADER_ELECTED if a
                controller other than `to` won the election.
            UnreachableError: See `confirm_leadership`.
            IndefiniteError: The timeout expired before a new leader was known.
        """
        began_ms = self._clock.monotonic_ms()
        epoch = self.epoch
        if self.leader != self.node_id:
            raise NotControllerError(self.leader, epoch)
        if to == self.node_id or to not in self.voters.ids:
            # These cases are answered from local state, which is stale if we have been deposed.
            await self.confirm_leadership(epoch, timeout_ms)
        if to != self.node_id:
            await self._transfer(epoch, to, timeout_ms)
        return TransferResult(
            former=self.node_id,
            leader=self.leader,
            epoch=self.epoch,
            took_ms=self._clock.monotonic_ms() - began_ms,
        )

    async def _transfer(self, epoch: Epoch, to: NodeId, timeout_ms: int) -> None:
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                result = await self._driver.calls.transfer(epoch, to)
                if isinstance(result, TransferRefusal):
                    raise self._transfer_error(to, result)
                end = self.log_end.offset
                while self.leader == NO_NODE or self.epoch == epoch or self.high_watermark <= end:
                    await self._driver.changed.wait()
        except TimeoutError:
            raise IndefiniteError(
                f"no new leader is known {timeout_ms} ms after the transfer to controller {to}"
            ) from None
        if self.leader != to:
            raise ApiError(
                ErrorCode.NEW_LEADER_ELECTED,
                f"controller {self.leader} is the leader in epoch {self.epoch}, not controller "
                f"{to}",
            )

    def _transfer_error(self, to: NodeId, why: TransferRefusal) -> KlammError:
        match why:
            case TransferRefusal.NOT_LEADER:
                return NotControllerError(self.leader, self.epoch)
            case TransferRefusal.NOT_A_VOTER:
                voters = ", ".join(map(str, self._driver.state.voters.ids))
                return ApiError(
                    ErrorCode.VOTER_NOT_FOUND,
                    f"controller {to} is not a voter; the voters are {voters}",
                )
            case TransferRefusal.IN_PROGRESS:
                return ApiError(ErrorCode.REASSIGNMENT_IN_PROGRESS, f"{why.value}; try again")
        reason = why.value
        learners = membership.learners(self._driver.state, self._moment())
        if why is TransferRefusal.SILENT and any(one.key.node_id == to for one in learners):
            reason = (
                "the voter's disk is not responding, and its new disk has no vote until "
                f"`klamm quorum replace --id {to}`"
            )
        return ApiError(
            ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
            f"controller {to} cannot take over: {reason}. Controller {self.node_id} remains "
            "the leader",
        )

    async def resign(self, timeout_ms: int) -> None:
        """Hand leadership to an up-to-date voter, and wait for a new leader or the timeout.

        If no voter can take over, this controller resigns anyway. It keeps following and voting
        afterwards. Returns immediately if this controller is not the leader or is the only voter.
        """
        epoch = self.epoch
        if self.leader != self.node_id or not self._driver.state.others:
            return
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        try:
            async with asyncio.timeout(timeout_ms / 2_000):
                result = await self._driver.calls.transfer(epoch, None)
            handed_over = not isinstance(result, TransferRefusal)
        except (KlammError, TimeoutError):
            handed_over = False
        if not handed_over:
            self._driver.post(ResignRequested(epoch))
        left_ms = max(0, deadline_ms - self._clock.monotonic_ms())
        await self._driver.wait_until(lambda: self.leader not in (NO_NODE, self.node_id), left_ms)
        if self.leader in (NO_NODE, self.node_id):
            _log.info("resigned, but no new leader is known yet", waited_ms=timeout_ms)


def _open_store(config: QuorumConfig, files: Files, clock: Clock) -> LogStore:
    store = LogStore.open(
        files,
        config.metadata_log_dir,
        clock,
        LogConfig(segment_bytes=config.segment_bytes),
        has_peers=config.has_peers,
        is_voter=config.is_voter,
    )
    _log_notices(store)
    return store


def _log_notices(store: LogStore) -> None:
    for notice in store.notices:
        _log.warning("the disk has lost or truncated data", what=notice)
    if store.damaged:
        metrics.RAFT_LOG_DAMAGE.inc()
