"""Converts rejections from the consensus code to definite errors, meaning nothing was appended."""

import asyncio
from typing import TypeVar, assert_never

from controller.quorum.state_machine import LogMovedError, VotersUnchangedError
from controller.raft.effects import (
    ChangeRefusal,
    ProposalRefusal,
    RefuseChange,
    RefuseProposal,
)
from controller.raft.state import RaftState
from klamm.common.errors import (
    ApiError,
    DefiniteError,
    ErrorCode,
    NoSpaceError,
    NotControllerError,
    OverloadedError,
)


def proposal_refused(state: RaftState, effect: RefuseProposal) -> DefiniteError:
    match effect.why:
        case ProposalRefusal.NOT_LEADER:
            return NotControllerError(state.leader, state.epoch)
        case ProposalRefusal.LOG_MOVED:
            return LogMovedError(effect.end_offset)
        case ProposalRefusal.OVERLOADED:
            lag = effect.end_offset - state.high_watermark
            return OverloadedError(f"{lag} records have been appended but are not committed yet")
        case ProposalRefusal.HANDING_OVER:
            return OverloadedError("leadership is being transferred; nothing was appended")
    assert_never(effect.why)


def change_refused(state: RaftState, effect: RefuseChange) -> DefiniteError:
    if effect.why is ChangeRefusal.NOT_LEADER:
        return NotControllerError(state.leader, state.epoch)
    return VotersUnchangedError(effect.why, effect.message)


_T = TypeVar("_T")


def resolve(future: asyncio.Future[_T] | None, value: _T) -> None:
    """Complete a future, unless it is None or already done."""
    if future is not None and not future.done():
        future.set_result(value)


def fail(future: asyncio.Future[_T] | None, error: Exception) -> None:
    if future is not None and not future.done():
        future.set_exception(error)


def disk_full(error: NoSpaceError) -> DefiniteError:
    return ApiError(ErrorCode.KAFKA_STORAGE_ERROR, str(error))
