"""Lets a controller add itself to the voters (`controller.quorum.auto.join.enable`, KIP-853).

A controller that follows a leader but is not a voter does one of the following:

- If its disk was previously removed from the voter set, it remains an observer.
- If no voter has its node id, it asks to be added.
- If a voter has its node id with a different disk, it waits for that disk to stop fetching, and
  then asks to replace it.

It sends the same ChangeVoters requests as an administrator, so the same safety checks apply: the
new disk must catch up before it can vote, and a majority must commit each change. Nothing happens
without a leader. See docs/decisions/037-auto-join.md.
"""

import asyncio

from controller.quorum.control_records import voter_to_wire
from controller.quorum.quorum import Quorum
from controller.quorum.quorum_config import QuorumConfig
from controller.raft.voters import Voter
from klamm.common.errors import KlammError
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch
from klamm.controller_client.client import ControllerClient
from klamm.quorum_status.reasons import NoVote, NoVoteReason
from klamm.rpc.transport import Transport
from klamm.telemetry import logs
from klamm.v1.admin_pb2 import ChangeVotersRequest
from klamm.v1.quorum_pb2 import DescribeQuorumResponse

_log = logs.logger("controller.active.auto_join")

INTERVAL_S = 1.0
"""The pause between attempts to join the voter set."""

CHANGE_TIMEOUT_MS = 10_000
"""How long the leader may wait for this controller to catch up, in one attempt."""

RESPONSE_MARGIN_MS = 2_000
"""Extra time for the leader's timeout error to arrive before the client gives up."""


class AutoJoin:
    """Asks the leader to make this controller a voter, until it is one."""

    def __init__(self, quorum: Quorum, config: QuorumConfig, transport: Transport) -> None:
        self._quorum = quorum
        self._config = config
        self._transport = transport
        self._silent_in_epoch = NO_EPOCH
        """The leader epoch in which the last join attempt found this node's old disk silent.

        A disk is silent if it has stopped fetching. NO_EPOCH if the attempt did not find it silent.
        """
        self.last_error = ""
        """Why the last attempt to join failed, or an empty string if it did not fail."""

    @property
    def is_pending(self) -> bool:
        """Whether this controller still needs to join. A removed controller never rejoins."""
        voters = self._quorum.voters
        me = self._config.raft.key
        return not voters.has_voter(me) and me not in voters.removed

    def no_vote(self) -> NoVote | None:
        """Return why this controller has not joined yet, or None if it is not trying to join."""
        if not self.is_pending:
            return None
        return NoVote(reason=NoVoteReason.JOINING, detail=self.last_error)

    async def run(self) -> None:
        """Join the voters whenever that is necessary, until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self.run_once()

    async def run_once(self) -> None:
        """Try once to join the voters, if this controller needs to and knows a leader."""
        if not self.is_pending or self._quorum.leader == NO_NODE:
            return
        try:
            last_error = await self._join()
        except KlammError as error:
            last_error = str(error)
        if last_error and last_error != self.last_error:
            _log.warning("cannot join the voter set yet", reason=last_error)
        self.last_error = last_error

    async def _join(self) -> str:
        """Ask the leader to make this controller a voter. Return "" or a reason to try again later.

        Raises:
            KlammError: The leader rejected the change or did not respond.
        """
        raft = self._config.raft
        description = await self._quorum.describe(self._config.request_timeout_ms)
        if description.responder_id != description.leader_id:
            return "the leader is not responding"
        me = voter_to_wire(
            Voter(node_id=raft.me, directory_id=raft.directory_id, endpoint=raft.endpoint)
        )
        disks = {voter.node_id: voter.directory_id for voter in description.current_voters}
        if disks.get(raft.me) == me.directory_id:
            return ""  # We are already a voter, but have not fetched that Voters record yet.
        request = ChangeVotersRequest(add=me, timeout_ms=CHANGE_TIMEOUT_MS)
        if raft.me in disks:
            if not self._is_former_disk_gone(description):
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

    def _is_former_disk_gone(self, description: DescribeQuorumResponse) -> bool:
        """Whether the existing voter with our node id has been silent for a whole fetch timeout.

        This check keeps a second process with the same id from evicting a healthy voter. Every
        voter looks silent to a newly elected leader, so the same leader must report the silence on
        two consecutive attempts.
        """
        raft = self._config.raft
        fetched_ms = {
            voter.node_id: voter.last_fetch_timestamp_ms for voter in description.current_voters
        }
        # The leader reports its current time as its own last fetch.
        now_ms = max(fetched_ms.values())
        is_silent = now_ms - fetched_ms[raft.me] > raft.fetch_timeout_ms
        before = self._silent_in_epoch
        self._silent_in_epoch = Epoch(description.leader_epoch) if is_silent else NO_EPOCH
        return is_silent and before == description.leader_epoch
