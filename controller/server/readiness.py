"""Reports which services are ready (`grpc.health.v1`), and whether the node is (`/readyz`).

- The node as a whole (service "") is ready if it can vote, knows a leader and has caught up since
  it started. (A full disk alone does not make it unready.) A rolling restart that waits for this
  cannot take down a majority.
- QuorumService is always ready, because it is needed to elect a leader.
- MetadataService is ready once the metadata has caught up with a leader for the first time.
- AdminService and ControllerService also require this to be the active controller, so clients can
  find that controller with health checks.
"""

import asyncio
from typing import Protocol

from controller.active.decisions import MetadataStateMachine
from controller.quorum.quorum import Quorum
from controller.server.grpc_server import GrpcServer
from klamm.common.ids import NO_NODE
from klamm.common.not_ready import NotReady, WaitReason
from klamm.quorum_status.reasons import NoVote, NoVoteReason
from klamm.telemetry.logs import logger

_log = logger(__name__)

NODE = ""
QUORUM = "klamm.v1.QuorumService"
METADATA = "klamm.v1.MetadataService"
ADMIN = "klamm.v1.AdminService"
CONTROLLER = "klamm.v1.ControllerService"

CHECK_INTERVAL_MS = 100


class Health(Protocol):
    """The part of GrpcServer that is used here."""

    async def set_serving(self, service: str, *, serving: bool) -> None: ...


class Readiness:
    """Computes readiness, and keeps the gRPC health service up to date."""

    def __init__(
        self, quorum: Quorum, metadata: MetadataStateMachine, health: GrpcServer | Health
    ) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._health = health
        self._caught_up = False
        self._logged_no_vote: NoVote | None = None
        self._reported: dict[str, bool] = {}

    def not_ready(self) -> list[NotReady]:
        """List the reasons why this controller is not ready. The list is empty if it is ready."""
        reasons = []
        no_vote = self._quorum.no_vote
        # A full disk alone does not make the controller unready, because that would also take a
        # broker in the same pod out of service.
        is_disk_full = no_vote is not None and no_vote.reason is NoVoteReason.DISK_FULL
        if no_vote is not None and not is_disk_full:
            awaited = (
                WaitReason.ADMINISTRATOR if no_vote.reason.needs_administrator else WaitReason.OTHER
            )
            reasons.append(NotReady(self._quorum.no_vote_reason, awaited))
        if self._quorum.leader == NO_NODE:
            epoch = self._quorum.epoch
            reasons.append(NotReady(f"no active controller is known in epoch {epoch}"))
            # With a full disk, the likely cause is that this voter cannot save the leader's epoch.
            why = self._quorum.no_vote_reason if is_disk_full else self._quorum.no_leader_reason
            reasons.append(NotReady(why))
        if not self._caught_up and not self._is_caught_up():
            applied = f"{self._metadata.image.provenance.offset} of {self._quorum.high_watermark}"
            reasons.append(NotReady(f"the metadata has not caught up: applied {applied}"))
        return reasons

    async def run(self) -> None:
        """Update the health service until cancelled."""
        while True:
            await self._update()
            await asyncio.sleep(CHECK_INTERVAL_MS / 1_000)

    def _is_caught_up(self) -> bool:
        """Whether a leader is known, and the image includes everything that is committed."""
        applied = self._metadata.image.provenance.offset
        return self._quorum.leader != NO_NODE and 0 < self._quorum.high_watermark <= applied

    async def _update(self) -> None:
        is_leader = self._quorum.leader == self._quorum.node_id
        if self._is_caught_up():
            self._caught_up = True
            self._log_missing_vote()
        for service, serving in (
            (NODE, not self.not_ready()),
            (QUORUM, True),
            (METADATA, self._caught_up),
            (ADMIN, is_leader and self._caught_up),
            (CONTROLLER, is_leader and self._caught_up),
        ):
            if self._reported.get(service) != serving:
                self._reported[service] = serving
                await self._health.set_serving(service, serving=serving)

    def _log_missing_vote(self) -> None:
        """Log a warning if this controller cannot vote until an administrator intervenes.

        The warning is repeated only if the reason changes.
        """
        no_vote = self._quorum.no_vote
        if no_vote != self._logged_no_vote and no_vote and no_vote.reason.needs_administrator:
            _log.warning("not ready", reason=self._quorum.no_vote_reason)
        self._logged_no_vote = no_vote
