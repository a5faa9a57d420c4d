"""Keeps the voters' endpoints in the log up to date (KIP-853).

Every fetch from a voter includes its endpoint. If that differs from the endpoint in the log, the
leader records the new one. (Kafka uses a separate UpdateRaftVoter request.) What a voter reports
overrides an endpoint that an operator entered.

The leader updates its own endpoint with the first record of its epoch. Directory ids that are not
in the log yet are added by `controller/raft/membership.py`.
"""

import asyncio

from controller.active.voter_changes import VoterChanges
from controller.quorum.quorum import Quorum
from controller.raft.voters import Voter
from klamm.common.clock import Clock
from klamm.common.errors import KlammError
from klamm.common.ids import NodeId
from klamm.metadata.records import Endpoint
from klamm.telemetry import logs

_log = logs.logger("controller.active.voter_updater")

CHECK_INTERVAL_S = 0.5
"""How often reported endpoints are checked."""

UPDATE_INTERVAL_MS = 6_000
"""Minimum interval between updates for the same voter, as in Kafka. Two processes running on copies
of one disk would otherwise flood the log with updates."""

UPDATE_TIMEOUT_MS = 5_000
"""Timeout of one update. After a failure, the voter's next fetch leads to another attempt."""


class VoterUpdater:
    """Writes the voters' changed endpoints to the log, while this controller leads."""

    def __init__(self, quorum: Quorum, voter_changes: VoterChanges, clock: Clock) -> None:
        self._quorum = quorum
        self._voter_changes = voter_changes
        self._clock = clock
        self._updated_ms: dict[NodeId, int] = {}
        """When the voters whose endpoints were updated recently had their last update."""

    async def run(self) -> None:
        """Update endpoints until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.run_once()

    async def run_once(self) -> None:
        """Update the voters that have reported a new endpoint since the last call."""
        for key, endpoint in self._quorum.endpoint_directory.take():
            voters = self._quorum.voters
            known = voters.find(key.node_id)
            if self._quorum.leader != self._quorum.node_id or known is None:
                continue
            voter = Voter(node_id=key.node_id, directory_id=key.directory_id, endpoint=endpoint)
            if not voters.has_voter(key):
                continue
            if known.endpoint != endpoint:
                await self._update(voter, endpoint)

    async def _update(self, voter: Voter, to: Endpoint) -> None:
        now_ms = self._clock.monotonic_ms()
        self._updated_ms = {
            node_id: updated_ms
            for node_id, updated_ms in self._updated_ms.items()
            if now_ms - updated_ms < UPDATE_INTERVAL_MS
        }
        if voter.node_id in self._updated_ms:
            return
        self._updated_ms[voter.node_id] = now_ms
        endpoint = {"voter": voter.node_id, "host": to.host, "port": to.port}
        try:
            await self._voter_changes.update_endpoint(voter, UPDATE_TIMEOUT_MS)
        except KlammError as error:
            _log.warning("cannot record a voter's new endpoint", **endpoint, reason=error)
        else:
            _log.info("recorded a voter's new endpoint", **endpoint)
