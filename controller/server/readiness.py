"""Reports which services are ready (`grpc.health.v1`), and whether the node is (`/readyz`).

service                     is ready if
""                          as /readyz: the controller has a vote, knows a leader, and has caught
                            up. So a rolling restart stops before it loses the majority
klamm.v1.QuorumService      the process runs: it is needed to elect a leader
klamm.v1.MetadataService    the metadata has caught up with a leader at least once
klamm.v1.AdminService       the same, and this is the active controller. So clients that check
klamm.v1.ControllerService  the health of their servers find the active controller
"""

import asyncio
from typing import Protocol

from controller.active.auto_join import AutoJoin
from controller.active.decisions import DecisionLog
from controller.quorum.quorum import Quorum
from controller.server.grpc_server import GrpcServer
from klamm.common.errors import NOT_A_VOTER
from klamm.common.ids import NO_NODE
from klamm.common.telemetry.logs import logger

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
    """Updates the health service as long as `run` runs."""

    def __init__(
        self,
        quorum: Quorum,
        metadata: DecisionLog,
        health: GrpcServer | Health,
        auto_join: AutoJoin | None = None,
    ) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._health = health
        self._auto_join = auto_join
        self._caught_up = False
        self._logged_reason = ""
        self._reported: dict[str, bool] = {}

    def not_ready(self) -> list[str]:
        """Why this controller is not ready; empty if it is."""
        reasons = [reason] if (reason := self._no_vote_reason()) else []
        if self._quorum.leader == NO_NODE:
            reasons.append(f"no active controller is known in epoch {self._quorum.epoch}")
            reasons.append(self._quorum.no_leader_reason)
        if not self._caught_up and not self._is_caught_up():
            applied = self._metadata.image.provenance.offset
            reasons.append(
                f"the metadata has not caught up: applied {applied} of "
                f"{self._quorum.high_watermark}"
            )
        return reasons

    async def run(self) -> None:
        """Update the health service until cancelled."""
        while True:
            await self._update()
            await asyncio.sleep(CHECK_INTERVAL_MS / 1_000)

    def _no_vote_reason(self) -> str:
        if self._auto_join is not None and self._auto_join.is_pending:
            obstacle = self._auto_join.obstacle or "it needs a leader and a copy of the log"
            return (
                "this controller cannot vote until auto-join has added it to the voter set: "
                f"{obstacle}"
            )
        return self._quorum.no_vote_reason

    def _is_caught_up(self) -> bool:
        """Whether a leader is known, and the image includes everything that is committed."""
        applied = self._metadata.image.provenance.offset
        return self._quorum.leader != NO_NODE and 0 < self._quorum.high_watermark <= applied

    async def _update(self) -> None:
        leads = self._quorum.leader == self._quorum.node_id
        if self._is_caught_up():
            self._caught_up = True
            self._log_missing_vote()
        for service, serving in (
            (NODE, not self.not_ready()),
            (QUORUM, True),
            (METADATA, self._caught_up),
            (ADMIN, leads and self._caught_up),
            (CONTROLLER, leads and self._caught_up),
        ):
            if self._reported.get(service) != serving:
                self._reported[service] = serving
                await self._health.set_serving(service, serving=serving)

    def _log_missing_vote(self) -> None:
        """Log once that this controller is not a voter, and again if the reason changes."""
        reason = self._no_vote_reason()
        if reason != self._logged_reason and reason.startswith(NOT_A_VOTER):
            _log.warning("not ready", reason=reason)
        self._logged_reason = reason
