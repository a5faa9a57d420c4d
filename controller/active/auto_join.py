"""With `controller.quorum.auto.join.enable`, a controller asks to become a voter (KIP-853).

    it follows a leader, and is no voter ──▶ its disk was removed before ──▶ it stays an observer
                 │
                 ├── no voter has its id ──▶ ChangeVoters: add
                 └── a voter has its id ──▶ wait until that disk is silent ──▶ ChangeVoters: replace

It sends the requests that an administrator would send, so the leader checks the same: the disk has
copied the log before it gets a vote, and a majority of the voters commits each change. Without a
leader nothing happens. See docs/decisions/037-auto-join.md.
"""

import asyncio

from controller.quorum.control_records import voter_to_wire
from controller.quorum.quorum import Quorum
from controller.quorum.quorum_config import QuorumConfig
from controller.raft.voters import Voter
from klamm.common.controller_client.client import ControllerClient
from klamm.common.errors import KlammError
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch
from klamm.common.quorum.reasons import NoVote, NoVoteReason
from klamm.common.rpc.transport import Transport
from klamm.common.telemetry import logs
from klamm.v1.admin_pb2 import ChangeVotersRequest
from klamm.v1.quorum_pb2 import DescribeQuorumResponse

_log = logs.logger("controller.active.auto_join")

INTERVAL_S = 1.0
"""Pause between two attempts."""

CHANGE_TIMEOUT_MS = 10_000
"""How long the leader may wait for this controller to catch up, in one attempt."""

RESPONSE_MARGIN_MS = 2_000
"""Time for the leader's own timeout error to arrive."""


class AutoJoin:
    """Asks the leader to make this controller a voter, until it is one."""

    def __init__(self, quorum: Quorum, config: QuorumConfig, transport: Transport) -> None:
        self._quorum = quorum
        self._config = config
        self._transport = transport
        self._silent_in_epoch = NO_EPOCH
        """The epoch of the last attempt, if the old voter with this node's id did not fetch
        then."""
        self.obstacle = ""
        """Why the last attempt has failed; empty if none has."""

    @property
    def is_pending(self) -> bool:
        """Whether this controller still has to join. One that was removed does not join again."""
        voters = self._quorum.voters
        me = self._config.raft.key
        return not voters.admits(me) and me not in voters.removed

    def no_vote(self) -> NoVote | None:
        """Why this controller has no vote yet; None unless it still has to join."""
        if not self.is_pending:
            return None
        return NoVote(reason=NoVoteReason.JOINING, detail=self.obstacle)

    async def run(self) -> None:
        """Join the voters whenever that is necessary, until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self.run_once()

    async def run_once(self) -> None:
        """Make one attempt, if this controller has to join and knows a leader."""
        if not self.is_pending or self._quorum.leader == NO_NODE:
            return
        try:
            obstacle = await self._join()
        except KlammError as error:
            obstacle = str(error)
        if obstacle and obstacle != self.obstacle:
            _log.warning("cannot join the voter set yet", reason=obstacle)
        self.obstacle = obstacle

    async def _join(self) -> str:
        """Ask the leader for the change, or return why that has to wait.

        Raises:
            KlammError: The change was refused, or has no response.
        """
        raft = self._config.raft
        described = await self._quorum.describe(self._config.request_timeout_ms)
        if described.responder_id != described.leader_id:
            return "the leader is not responding"
        me = voter_to_wire(
            Voter(node_id=raft.me, directory_id=raft.directory_id, endpoint=raft.endpoint)
        )
        disks = {voter.node_id: voter.directory_id for voter in described.current_voters}
        if disks.get(raft.me) == me.directory_id:
            return ""  # This controller has not fetched that record yet.
        request = ChangeVotersRequest(add=me, timeout_ms=CHANGE_TIMEOUT_MS)
        if raft.me in disks:
            if not self._is_former_disk_gone(described):
                return f"voter {raft.me} has a different disk, which may still be in use"
            request.replace.CopyFrom(me)
        addresses = [voter.address for voter in self._quorum.peers if voter.node_id != raft.me]
        client = ControllerClient(
            [*addresses, *self._config.bootstrap], transport=self._transport, is_node=True
        )
        try:
            await client.change_voters(request, CHANGE_TIMEOUT_MS + RESPONSE_MARGIN_MS)
        finally:
            await client.close()
        _log.info("joined the voter set", replaced_a_disk=raft.me in disks)
        return ""

    def _is_former_disk_gone(self, described: DescribeQuorumResponse) -> bool:
        """Whether the voter with this node's id has not fetched for the fetch timeout.

        Otherwise a second process with the same id would remove a healthy voter. A new leader has
        no fetch of any voter yet, so the same leader must say so at two attempts in a row.
        """
        raft = self._config.raft
        fetched_ms = {row.node_id: row.last_fetch_timestamp_ms for row in described.current_voters}
        # The leader's own row has the present time on its clock.
        now_ms = max(fetched_ms.values())
        is_silent = now_ms - fetched_ms[raft.me] > raft.fetch_timeout_ms
        before = self._silent_in_epoch
        self._silent_in_epoch = Epoch(described.leader_epoch) if is_silent else NO_EPOCH
        return is_silent and before == described.leader_epoch
