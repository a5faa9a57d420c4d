"""Gives an incarnation id to a cluster that an older version has created.

This waits until all voters are upgraded. The id becomes part of the tokens of watches and pages,
and a controller of an older version would take such a token for a damaged one.
"""

import asyncio

from controller.active.decisions import DecisionLog
from controller.plan.decision import Decision
from controller.plan.view import View
from controller.quorum.quorum import Quorum
from klamm.common.errors import KlammError
from klamm.common.ids import Offset
from klamm.common.metadata import incarnation
from klamm.common.metadata.features import CLUSTER_INCARNATION, METADATA_VERSION
from klamm.common.metadata.records import Cause
from klamm.common.telemetry.logs import logger

_log = logger(__name__)

INTERVAL_S = 2.0
"""The pause between two attempts."""

TIMEOUT_MS = 5_000
"""For each voter's response, and for the commit."""


async def run(quorum: Quorum, log: DecisionLog) -> None:
    """Write the id when this controller is active, unless there is one. Runs until cancelled."""
    is_logged = False
    while not incarnation.of_image(log.image):
        await asyncio.sleep(INTERVAL_S)
        if not log.active or not _lacks_id(log.pending):
            continue
        obstacle = await _try_to_assign(quorum, log)
        if not obstacle:
            _log.info("the cluster has an incarnation id now")
        elif not is_logged:
            is_logged = True
            _log.info("the cluster gets its incarnation id later", reason=obstacle)
    await asyncio.get_running_loop().create_future()


def _lacks_id(view: View) -> bool:
    """A new cluster gets its id together with its metadata.version."""
    return METADATA_VERSION in view.image.features and not incarnation.of_image(view.image)


async def _try_to_assign(quorum: Quorum, log: DecisionLog) -> str:
    """Returns what has prevented it; empty if the id is committed."""

    def decide(view: View, _: Offset) -> Decision[None]:
        return Decision((incarnation.record(log.new_id()),) if _lacks_id(view) else (), None)

    others = [voter for voter in quorum.peers if voter.node_id != quorum.node_id]
    try:
        for voter in others:
            if CLUSTER_INCARNATION not in await quorum.supported_by(voter, TIMEOUT_MS):
                return f"controller {voter.node_id} runs an older version"
        cause = Cause(principal=f"Controller:{quorum.node_id}", request="AssignIncarnationId")
        await log.decide(decide, cause, TIMEOUT_MS)
    except KlammError as error:
        return str(error)
    return ""
