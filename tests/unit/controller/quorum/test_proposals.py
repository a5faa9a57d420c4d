"""Queued proposals are appended together, and each gets its own result."""

import asyncio
from itertools import count

import pytest

from controller.quorum.proposals import (
    GROUP_BYTES_MAX,
    IMPOSSIBLE_OFFSET,
    PROPOSALS_MAX,
    Group,
    Proposals,
)
from controller.quorum.state_machine import LogMovedError
from klamm.common.errors import OverloadedError
from klamm.common.ids import Epoch, Offset
from klamm.storage.records import NewRecord

EPOCH = Epoch(3)


class Inbox:
    def __init__(self) -> None:
        self.appended: list[tuple[Epoch, Offset, int]] = []
        """The calls that wait for the commit, with their timeouts."""
        self.groups: list[Group] = []
        self.proposals = Proposals(self._appended, self.groups.append, count(1))

    def add(
        self, base: int, *values: bytes, epoch: Epoch = EPOCH, commit_ms: int | None = None
    ) -> asyncio.Future[Offset]:
        records = tuple(NewRecord(value=value) for value in values)
        return self.proposals.add(epoch, Offset(base), records, commit_ms)

    def _appended(
        self, epoch: Epoch, end_offset: Offset, future: asyncio.Future[Offset], timeout_ms: int
    ) -> None:
        assert not future.done()
        self.appended.append((epoch, end_offset, timeout_ms))


async def test_after_the_append_a_caller_can_wait_for_the_commit() -> None:
    inbox = Inbox()
    both = [inbox.add(10, b"a", commit_ms=700), inbox.add(11, b"b", b"c")]
    inbox.proposals.accept(inbox.proposals.take(inbox.groups[0]).call)
    assert inbox.appended == [(EPOCH, 11, 700)]
    assert [future.done() for future in both] == [False, True]


async def test_a_refusal_ends_the_wait_for_the_commit_at_once() -> None:
    inbox = Inbox()
    waiting = inbox.add(10, b"a", commit_ms=700)
    inbox.proposals.take(inbox.groups[0])
    inbox.proposals.refuse(inbox.groups[0].call, lambda: LogMovedError(Offset(7)))
    with pytest.raises(LogMovedError):
        await waiting
    assert not inbox.appended


async def test_consecutive_proposals_share_a_group_and_get_their_own_end_offsets() -> None:
    inbox = Inbox()
    waiting = [inbox.add(10, b"a", b"b"), inbox.add(12, b"c"), inbox.add(13, b"d", b"e")]
    (group,) = inbox.groups
    made = inbox.proposals.take(group)
    assert (made.base_offset, made.count, made.epoch) == (10, 5, EPOCH)
    assert isinstance(made.records, tuple)
    assert [record.value for record in made.records] == [b"a", b"b", b"c", b"d", b"e"]
    inbox.proposals.accept(made.call)
    assert await asyncio.gather(*waiting) == [12, 13, 15]


async def test_no_proposal_joins_a_group_that_was_taken() -> None:
    inbox = Inbox()
    inbox.add(10, b"a")
    inbox.proposals.take(inbox.groups[0])
    inbox.add(11, b"b")
    assert [group.base_offset for group in inbox.groups] == [10, 11]
    assert inbox.proposals.take(inbox.groups[1]).count == 1


@pytest.mark.parametrize(
    ("base", "epoch", "size_bytes"),
    [(12, EPOCH, 1), (10, EPOCH, 1), (11, Epoch(4), 1), (11, EPOCH, GROUP_BYTES_MAX)],
    ids=["a gap", "the same place", "another epoch", "too large together"],
)
async def test_a_proposal_that_would_make_a_group_too_large_begins_a_new_one(
    base: int, epoch: Epoch, size_bytes: int
) -> None:
    inbox = Inbox()
    inbox.add(10, b"a")
    inbox.add(base, b"x" * size_bytes, epoch=epoch)
    assert [group.base_offset for group in inbox.groups] == [10, base]


async def test_each_caller_of_a_refused_group_gets_its_own_error() -> None:
    inbox = Inbox()
    waiting = [inbox.add(10, b"a"), inbox.add(11, b"b")]
    inbox.proposals.take(inbox.groups[0])
    inbox.proposals.refuse(inbox.groups[0].call, lambda: LogMovedError(Offset(7)))
    errors = await asyncio.gather(*waiting, return_exceptions=True)
    assert [error.end_offset for error in errors if isinstance(error, LogMovedError)] == [7, 7]
    assert errors[0] is not errors[1]


async def test_a_proposal_after_a_refused_one_is_refused_too() -> None:
    """The log may now end at its base offset, but with a record of the leader."""
    inbox = Inbox()
    first = inbox.add(10, b"a")
    inbox.proposals.take(inbox.groups[0])
    second = inbox.add(11, b"b")  # This caller does not know yet that the first one was refused:
    inbox.proposals.refuse(inbox.groups[0].call, lambda: LogMovedError(Offset(11)))
    assert inbox.proposals.refused_proposals == 1
    assert inbox.proposals.take(inbox.groups[1]).base_offset == IMPOSSIBLE_OFFSET
    inbox.proposals.refuse(inbox.groups[1].call, lambda: LogMovedError(Offset(11)))
    assert {type(refused.exception()) for refused in (first, second)} == {LogMovedError}
    inbox.add(11, b"a")
    assert inbox.proposals.take(inbox.groups[2]).base_offset == 11, (
        "a proposal made after the refusal must be accepted"
    )


async def test_a_cancelled_proposal_does_not_affect_the_others() -> None:
    inbox = Inbox()
    first = inbox.add(10, b"a")
    second = inbox.add(11, b"b")
    first.cancel()
    inbox.proposals.accept(inbox.proposals.take(inbox.groups[0]).call)
    assert await second == 12


async def test_the_number_of_queued_proposals_is_limited() -> None:
    inbox = Inbox()
    for number in range(PROPOSALS_MAX):
        inbox.add(number, b"a")
    with pytest.raises(OverloadedError, match=str(PROPOSALS_MAX)):
        inbox.add(PROPOSALS_MAX, b"a")
    inbox.proposals.accept(inbox.groups[0].call)
    inbox.add(PROPOSALS_MAX, b"a")
    assert len(inbox.groups) == 2
