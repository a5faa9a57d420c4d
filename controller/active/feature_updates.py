"""Changes feature levels, after asking the voters which levels they support (KIP-584).

    UpdateFeatures ──▶ ask all other voters ──▶ decide: `controller.plan.features`

Brokers report the levels that they support when they register, so those are in the image.
"""

import asyncio
from collections.abc import Sequence

from controller.active.decisions import MetadataStateMachine
from controller.plan import features
from controller.plan.decision import Decision
from controller.plan.features import ControllerSupport, FeatureChange, FeatureUpdate
from controller.plan.view import View
from controller.quorum.quorum import Quorum
from controller.quorum.state_machine import Peer
from klamm.common.clock import Clock
from klamm.common.errors import ApiError, NotControllerError
from klamm.common.ids import NodeId, Offset
from klamm.metadata.features import Supported, supported
from klamm.metadata.records import Cause
from klamm.telemetry.logs import logger

_log = logger(__name__)


class FeatureUpdates:
    """Handles UpdateFeatures requests on the active controller."""

    def __init__(self, quorum: Quorum, metadata: MetadataStateMachine, clock: Clock) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._clock = clock

    async def update(
        self,
        updates: Sequence[FeatureUpdate],
        cause: Cause,
        timeout_ms: int,
        *,
        validate_only: bool = False,
    ) -> tuple[tuple[FeatureChange, ...], Offset]:
        """Change feature levels: all of them or none.

        Returns:
            The changes, and the end offset of their records.

        Raises:
            NotControllerError, OverloadedError, UnreachableError: Definite: nothing was changed.
            ApiError: INVALID_UPDATE_VERSION, FEATURE_UPDATE_FAILED: nothing was changed.
            CommitUnknownError: Indefinite: the records were appended, and may be committed.
        """
        began_ms = self._clock.monotonic_ms()
        me = self._quorum.node_id
        if self._quorum.leader != me:
            raise NotControllerError(self._quorum.leader, self._quorum.epoch)
        supported_by = await self._query_voters(timeout_ms)

        def make_decision(view: View, _: Offset) -> Decision[tuple[FeatureChange, ...]]:
            # A voter that was added after we asked is treated as not having responded.
            voters = {
                node_id: supported_by.get(node_id)
                for node_id in self._quorum.voters.ids
                if node_id != me
            }
            support = ControllerSupport(supported(), voters)
            return features.update(view, updates, support, validate_only=validate_only)

        left_ms = max(1, timeout_ms - (self._clock.monotonic_ms() - began_ms))
        changes, end = await self._metadata.decide(make_decision, cause, left_ms)
        for change in changes:
            if change.level != change.level_before and not validate_only:
                _log.info("feature level changed", feature=change.feature, level=change.level)
        return changes, end

    async def _query_voters(self, timeout_ms: int) -> dict[NodeId, Supported | None]:
        others = [peer for peer in self._quorum.peers if peer.node_id != self._quorum.node_id]
        supported_by = await asyncio.gather(
            *(self._query_voter(other, timeout_ms) for other in others)
        )
        return {
            peer.node_id: supported for peer, supported in zip(others, supported_by, strict=True)
        }

    async def _query_voter(self, voter: Peer, timeout_ms: int) -> Supported | None:
        try:
            return await self._quorum.supported_by(voter, timeout_ms)
        except ApiError as error:
            _log.warning("cannot get a voter's feature levels", voter=voter.node_id, reason=error)
            return None
