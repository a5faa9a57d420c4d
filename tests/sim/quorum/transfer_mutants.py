"""Planted bugs of the hand-over of leadership."""

from dataclasses import replace

from controller.raft import replication, transfer
from controller.raft.events import Moment, ProposalMade
from controller.raft.state import Leader, RaftState, Step
from klamm.common.ids import Offset
from tests.sim.planting import Mutant, Patch


def _in_doubt() -> list[Patch]:
    """The leader resigns once the target has its whole log, even if not all of it is committed."""
    honest = transfer.proceed

    def proceed(now: RaftState, moment: Moment) -> Step:
        after, effects = honest(replace(now, high_watermark=now.log.end_offset), moment)
        return replace(after, high_watermark=now.high_watermark), effects

    return [(transfer, "proceed", proceed)]


def _to_who_lags() -> list[Patch]:
    """The leader resigns once its log is committed, even if the target does not have all of it."""
    honest = transfer.proceed

    def proceed(now: RaftState, moment: Moment) -> Step:
        if not isinstance(now.role, Leader) or now.role.transfer is None:
            return now, ()
        end = Offset(now.log.end_offset)
        ahead = tuple(replace(progress, end_offset=end) for progress in now.role.progress)
        after, effects = honest(replace(now, role=replace(now.role, progress=ahead)), moment)
        return (after, effects) if effects else (now, ())

    return [(transfer, "proceed", proceed)]


def _proposals_go_on() -> list[Patch]:
    """The leader accepts proposals during the transfer."""
    honest = replication.on_proposal

    def on_proposal(now: RaftState, event: ProposalMade, moment: Moment) -> Step:
        if not isinstance(now.role, Leader) or now.role.transfer is None:
            return honest(now, event, moment)
        moving = now.role.transfer
        after, effects = honest(replace(now, role=replace(now.role, transfer=None)), event, moment)
        assert isinstance(after.role, Leader)
        return replace(after, role=replace(after.role, transfer=moving)), effects

    return [(replication, "on_proposal", on_proposal)]


MUTANTS = (
    Mutant(
        "transfer before the commit",
        "the leader resigns before its whole log is committed",
        _in_doubt,
        "transfers",
    ),
    Mutant(
        "transfer to a lagging voter",
        "the leader resigns before the target has its whole log",
        _to_who_lags,
        "transfers",
    ),
    Mutant(
        "proposals during a transfer",
        "the leader accepts proposals during a transfer",
        _proposals_go_on,
        "transfers",
    ),
)
