"""The addresses at which the other controllers may be, and which of them is in use. Pure.

    recorded     in the log: the voter has advertised it. It is tried first
    configured   in controller.quorum.voters or controller.quorum.bootstrap.servers
    named        by a peer, as the leader's

Any of them may be wrong or outdated, so none replaces one of another kind.
"""

from collections.abc import Sequence

from controller.raft.voters import VoterSet
from klamm.common.config.listeners import format_address
from klamm.common.ids import NodeId

FIRST_BOOTSTRAP = -2
"""The stand-in id of the first bootstrap server. The others count down from it, as in Kafka."""

NAMED_MAX = 32
"""The most controllers whose named address is remembered; beyond that, the oldest is forgotten."""


class Addresses:
    """Each address is `host:port`."""

    def __init__(self, configured: VoterSet | None, bootstrap: Sequence[str]) -> None:
        self.recorded: dict[NodeId, str] = {}
        """The voters. While the log names none, they are the configured ones."""
        self._configured = {} if configured is None else _by_id(configured)
        self._bootstrap = {
            NodeId(FIRST_BOOTSTRAP - place): address for place, address in enumerate(bootstrap)
        }
        self._named: dict[NodeId, str] = {}
        self._chosen: dict[NodeId, str] = {}

    def in_use(self) -> dict[NodeId, str]:
        """The address to connect to, for each controller."""
        return {**self._bootstrap, **self._named, **self.recorded, **self._chosen}

    def record(self, voters: VoterSet) -> None:
        """Set the voters. If the address of one has changed, the new address is used."""
        before = self.recorded
        self.recorded = _by_id(voters)
        for removed in before.keys() - self.recorded.keys():
            self._named.pop(removed, None)
        self._chosen = {
            voter: address
            for voter, address in self._chosen.items()
            if before[voter] == self.recorded.get(voter)
        }

    def name(self, node_id: NodeId, address: str) -> None:
        """Remember an address that a peer has named. It is used at once unless the controller is a
        voter."""
        if node_id not in self._named and len(self._named) >= NAMED_MAX:
            del self._named[next(iter(self._named))]
        self._named[node_id] = address

    def choose(self, voter: NodeId, address: str) -> None:
        """Use this address of a voter, until another one is chosen or recorded."""
        if voter in self.recorded:
            self._chosen[voter] = address

    def of(self, voter: NodeId) -> list[str]:
        """The distinct addresses of a voter, the recorded one first; empty if it is no voter."""
        if voter not in self.recorded:
            return []
        known = (self.recorded[voter], self._configured.get(voter), self._named.get(voter))
        return list(dict.fromkeys(filter(None, known)))

    def after(self, voter: NodeId, address: str) -> str:
        """The address of a voter to try after this one; the same if there is no other."""
        known = self.of(voter) or [address]
        return known[(known.index(address) + 1) % len(known)] if address in known else known[0]

    def fallbacks(self, voter: NodeId, address: str) -> list[str]:
        """Where to look for a voter that is not at this address. The bootstrap servers have no ids,
        so it may be any of them that is not known as another voter."""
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
