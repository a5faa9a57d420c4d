"""Tracks the possible addresses of the other controllers, and which one is in use. Does no I/O.

An address comes from one of three sources:

    recorded     the voter advertised it, and it is in the log; this one is tried first
    configured   it is in controller.quorum.voters or controller.quorum.bootstrap.servers
    reported     a peer reported it as the leader's address

Any source can be wrong or out of date, so all three are kept.
"""

from collections.abc import Sequence

from controller.raft.voters import VoterSet
from klamm.common.ids import NodeId
from klamm.config.listeners import format_address

FIRST_BOOTSTRAP = -2
"""The placeholder id of the first bootstrap server. The rest count down from it, as in Kafka."""

REPORTED_MAX = 32
"""Maximum number of peer-reported addresses to remember. The oldest is dropped first."""


class Addresses:
    """The known addresses of the other controllers, each as `host:port`."""

    def __init__(self, configured: VoterSet | None, bootstrap: Sequence[str]) -> None:
        self.recorded: dict[NodeId, str] = {}
        """Each voter's address from the log, or from the configuration if the log has no voters
        yet."""
        self._configured = {} if configured is None else _by_id(configured)
        self._bootstrap = {
            NodeId(FIRST_BOOTSTRAP - index): address for index, address in enumerate(bootstrap)
        }
        self._reported: dict[NodeId, str] = {}
        self._chosen: dict[NodeId, str] = {}

    def in_use(self) -> dict[NodeId, str]:
        """The address to connect to, for each controller."""
        return {**self._bootstrap, **self._reported, **self.recorded, **self._chosen}

    def record(self, voters: VoterSet) -> None:
        """Update the voters, and switch to the new address of any voter that moved."""
        before = self.recorded
        self.recorded = _by_id(voters)
        for removed in before.keys() - self.recorded.keys():
            self._reported.pop(removed, None)
        self._chosen = {
            voter: address
            for voter, address in self._chosen.items()
            if before[voter] == self.recorded.get(voter)
        }

    def report(self, node_id: NodeId, address: str) -> None:
        """Remember an address reported by a peer. For a voter, it serves only as a fallback."""
        if node_id not in self._reported and len(self._reported) >= REPORTED_MAX:
            del self._reported[next(iter(self._reported))]
        self._reported[node_id] = address

    def choose(self, voter: NodeId, address: str) -> None:
        """Switch a voter to this address until another one is chosen or recorded."""
        if voter in self.recorded:
            self._chosen[voter] = address

    def of(self, voter: NodeId) -> list[str]:
        """Return a voter's distinct addresses, the recorded one first. A non-voter has none."""
        if voter not in self.recorded:
            return []
        known = (self.recorded[voter], self._configured.get(voter), self._reported.get(voter))
        return list(dict.fromkeys(filter(None, known)))

    def after(self, voter: NodeId, address: str) -> str:
        """Return the voter's next address to try after `address`, wrapping around at the end."""
        known = self.of(voter) or [address]
        return known[(known.index(address) + 1) % len(known)] if address in known else known[0]

    def fallbacks(self, voter: NodeId, address: str) -> list[str]:
        """Return other addresses to try for a voter that does not respond at `address`.

        Bootstrap servers are configured without ids, so the result includes every bootstrap server
        that is not known to be a different voter.
        """
        known = self.of(voter)
        taken = {*known, *self.recorded.values()}
        unknown = [server for server in self._bootstrap.values() if known and server not in taken]
        return [other for other in (*known, *unknown) if other != address]


def _by_id(voters: VoterSet) -> dict[NodeId, str]:
    return {
        voter.node_id: format_address(voter.endpoint.host, voter.endpoint.port)
        for voter in voters.voters
        if voter.endpoint is not None
    }
