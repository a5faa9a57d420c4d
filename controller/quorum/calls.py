"""Connects callers to the results that the consensus code produces for them.

Each call gets a unique number and a future. The number goes into `step` with the event and comes
back in an effect, which completes the future. If the caller has stopped waiting by then, the effect
is ignored.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import TypeVar

from controller.quorum.applier import Applier
from controller.quorum.driver_interfaces import Store
from controller.quorum.errors import change_refused, disk_full, fail, proposal_refused, resolve
from controller.quorum.proposals import Group, Proposals
from controller.raft.effects import (
    AcceptChange,
    AcceptProposal,
    AcceptRead,
    Claim,
    Commit,
    HandOver,
    RefuseChange,
    RefuseProposal,
    RefuseRead,
    RefuseTransfer,
    Renounce,
    Reply,
    SendChunk,
    SendRecords,
    SendResponse,
    TransferRefusal,
)
from controller.raft.events import (
    Event,
    ProposalMade,
    ReadRequested,
    RequestDropped,
    RequestReceived,
    TransferRequested,
    VoterChangeRequested,
)
from controller.raft.messages import Refusal, Request, Response
from controller.raft.state import RaftState
from controller.raft.voters import ReplicaKey, VoterChange
from klamm.common.clock import Clock
from klamm.common.errors import (
    CommitUnknownError,
    NoSpaceError,
    NotControllerError,
    OverloadedError,
)
from klamm.common.frozen import replace
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.telemetry import metrics

PROPOSALS_TIMED_MAX = 4_096
"""Maximum number of uncommitted proposals whose commit latency is being measured."""

ResponseEffect = SendRecords | SendResponse | SendChunk


_T = TypeVar("_T")


class Calls:
    """Tracks the local calls and peer requests that are waiting for a result from the driver."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        applier: Applier,
        post: Callable[[Event], None],
        submit: Callable[[Event | Group], None],
    ) -> None:
        """Create an empty table of calls.

        Both `post` and `submit` queue an event for the driver, but `submit` may raise
        OverloadedError.
        """
        self._numbers = count(1)
        self.proposals = Proposals(applier.complete_when_applied, submit, self._numbers)
        self._requests: dict[int, asyncio.Future[Response]] = {}
        self._changes: dict[int, asyncio.Future[Offset]] = {}
        self._reads: dict[int, asyncio.Future[Offset]] = {}
        self._transfers: dict[int, asyncio.Future[NodeId | TransferRefusal]] = {}
        self._store = store
        self._clock = clock
        self._post = post
        self._submit = submit
        self._append_times: deque[tuple[Offset, int]] = deque()

    async def request(self, sender: ReplicaKey, request: Request) -> Response:
        """Pass another replica's request to the driver and wait for the response.

        Cancel this call if the replica disconnects.

        Raises:
            OverloadedError: The queue or the disk is full, or this node is shutting down.
        """
        call = next(self._numbers)
        try:
            return await self._call(self._requests, call, RequestReceived(call, sender, request))
        except asyncio.CancelledError:
            self._post(RequestDropped(call))
            raise

    async def change_voters(self, change: VoterChange, liveness_round: int | None) -> Offset:
        """Ask the consensus code to change the voters; see `Quorum.change_voters`."""
        call = next(self._numbers)
        return await self._call(
            self._changes, call, VoterChangeRequested(call, change, liveness_round)
        )

    async def read_index(self) -> Offset:
        """Return the read index. Only the leader can do this.

        Raises:
            NotControllerError: This voter is not the leader, or lost leadership while waiting.
            OverloadedError: The queue is full.
        """
        call = next(self._numbers)
        return await self._call(self._reads, call, ReadRequested(call))

    async def transfer(self, epoch: Epoch, target: NodeId | None) -> NodeId | TransferRefusal:
        """Transfer leadership, and return the chosen successor or the reason for failure.

        Raises:
            OverloadedError: The queue is full, or this node is shutting down.
            CommitUnknownError: This node is shutting down; leadership may have been transferred.
        """
        call = next(self._numbers)
        return await self._call(self._transfers, call, TransferRequested(call, epoch, target))

    async def _call(self, waiting: dict[int, asyncio.Future[_T]], call: int, event: Event) -> _T:
        self._submit(event)
        waiting[call] = asyncio.get_running_loop().create_future()
        try:
            return await waiting[call]
        finally:
            del waiting[call]

    # Called by the driver.

    def respond(self, effect: ResponseEffect, log_end: Offset) -> None:
        """Send the consensus code's response to the replica whose request is waiting for it."""
        caller = self._requests.get(effect.call)
        if caller is None:
            return
        if isinstance(effect, SendResponse):
            resolve(caller, effect.response)
        elif isinstance(effect, SendChunk):
            response = effect.response
            chunk = self._store.read_chunk(
                response.snapshot_id, response.position, effect.max_bytes
            )
            refusal = Refusal.NONE if chunk else Refusal.SNAPSHOT_NOT_FOUND
            resolve(caller, replace(response, refusal=refusal, data=chunk, length=len(chunk)))
        else:
            data = self._store.read(effect.start_offset, effect.max_bytes, log_end)
            resolve(caller, replace(effect.response, data=data))

    def complete(self, effect: Reply, state: RaftState) -> None:
        """Deliver a result to a caller in this process."""
        match effect:
            case AcceptProposal(call, end_offset):
                if len(self._append_times) < PROPOSALS_TIMED_MAX:
                    self._append_times.append((end_offset, self._clock.monotonic_ms()))
                self.proposals.accept(call)
            case RefuseProposal(call):
                self.proposals.refuse(call, lambda: proposal_refused(state, effect))
            case AcceptRead(call, index):
                resolve(self._reads.get(call), index)
            case RefuseRead(call):
                fail(self._reads.get(call), NotControllerError(state.leader, state.epoch))
            case AcceptChange(call, end_offset):
                resolve(self._changes.get(call), end_offset)
            case RefuseChange(call=call):
                fail(self._changes.get(call), change_refused(state, effect))
            case RefuseTransfer(call, why):
                resolve(self._transfers.get(call), why)
            case HandOver(call, successor):
                resolve(self._transfers.get(call), successor)

    def measure(self, effect: Commit | Claim | Renounce) -> None:
        """Observe the commit latency of the proposals below the new high watermark."""
        if not isinstance(effect, Commit):
            self._append_times.clear()
            return
        now_ms = self._clock.monotonic_ms()
        while self._append_times and self._append_times[0][0] <= effect.high_watermark:
            _, since_ms = self._append_times.popleft()
            metrics.RAFT_COMMIT_LATENCY.observe((now_ms - since_ms) / 1_000)

    def fail_for_full_disk(self, event: Event, error: NoSpaceError) -> None:
        """Report a full disk to the caller whose event had to be dropped."""
        match event:
            case ProposalMade(call=call):
                self.proposals.refuse(call, partial(disk_full, error))
            case VoterChangeRequested(call=call):
                fail(self._changes.get(call), disk_full(error))
            case RequestReceived(call=call):
                fail(self._requests.get(call), OverloadedError(str(error)))

    def stop(self, epoch: Epoch) -> None:
        """Fail all pending calls because the node is shutting down.

        Proposals, voter changes and transfers get CommitUnknownError, since they may have taken
        effect.
        """
        for caller in self._requests.values():
            fail(caller, OverloadedError("the node is shutting down"))
        for read in self._reads.values():
            fail(read, NotControllerError(NO_NODE, epoch))
        self.proposals.refuse_all(lambda: CommitUnknownError("the node is shutting down"))
        for change in self._changes.values():
            fail(change, CommitUnknownError("the node is shutting down"))
        for transfer in self._transfers.values():
            fail(transfer, CommitUnknownError("the node is shutting down"))
