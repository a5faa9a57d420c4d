"""Combines consecutive proposals into one batch.

    propose(base 10, 2 records) ─┐
    propose(base 12, 1 record)  ─┼─▶ ProposalMade(base 10, 7 records) ─▶ one batch, one fsync
    propose(base 13, 4 records) ─┘      accepted: each gets its own end offset; rejected: all fail

A proposal is never delayed in order to fill a batch. The first one enters the driver's queue
immediately as a *group*, and later proposals join that group until the driver picks it up. An idle
quorum therefore appends each proposal on its own, while a busy quorum batches them. This is Kafka's
BatchAccumulator without the linger time.

Callers that also wait for the commit are passed on to the applier after the append, so that they
are woken only once.

The records of one proposal are always in the same batch, since they were decided together.

When a proposal is rejected, the proposals already queued after it are rejected too, because they
may depend on it. This holds even if other records happen to bring the log to their base offset.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from controller.quorum.errors import fail, resolve
from controller.quorum.state_machine import PROPOSAL_BYTES_MAX, PROPOSAL_RECORDS_MAX
from controller.raft.events import ProposalMade
from klamm.common.errors import ApiError, ErrorCode, OverloadedError
from klamm.common.ids import Epoch, Offset
from klamm.storage.records import NewRecord

GROUP_RECORDS_MAX = 10_000
"""Maximum number of records in a batch that combines several proposals."""

GROUP_BYTES_MAX = 512 * 1024
"""Maximum size of a batch that combines several proposals. It is half the followers' fetch size."""

PROPOSALS_MAX = 1_024
"""Maximum number of proposals waiting to be appended. Additional proposals are rejected."""

IMPOSSIBLE_OFFSET = Offset(-1)
"""A base offset that can never match the log, used to force a proposal's rejection."""


class WaitingProposal(NamedTuple):
    """A caller that waits for the result of its proposal."""

    end_offset: Offset
    """The end offset of the proposal's records."""
    future: asyncio.Future[Offset]
    commit_ms: int | None
    """How long to wait for the commit; None to wait for the append only."""


@dataclass(slots=True, kw_only=True)
class Group:
    """Consecutive proposals in the driver's queue."""

    call: int
    epoch: Epoch
    base_offset: Offset
    end_offset: Offset
    refused_before: int
    """The value of `Proposals.refused_proposals` when the group was created."""
    records: list[NewRecord] = field(default_factory=list)
    size_bytes: int = 0
    waiting: list[WaitingProposal] = field(default_factory=list)


class Proposals:
    """Tracks proposals until they are appended or rejected."""

    def __init__(
        self,
        on_appended: Callable[[Epoch, Offset, asyncio.Future[Offset], int], None],
        submit: Callable[["Group"], None],
        numbers: Iterator[int],
    ) -> None:
        """Create an empty set of proposals.

        Args:
            on_appended: Called as `on_appended(epoch, end_offset, future, timeout_ms)` for each
                appended proposal whose caller is also waiting for the commit.
            submit: Adds a group to the driver's queue, or raises OverloadedError.
            numbers: The source of unique call numbers.
        """
        self._on_appended = on_appended
        self._submit = submit
        self._numbers = numbers
        self._groups: dict[int, Group] = {}
        self._open: Group | None = None
        """The newest group, which further proposals can join until the driver takes it."""
        self._count = 0
        self.refused_proposals = 0
        """The number of groups rejected so far."""

    def add(
        self,
        epoch: Epoch,
        base_offset: Offset,
        records: tuple[NewRecord, ...],
        commit_ms: int | None = None,
    ) -> asyncio.Future[Offset]:
        """Add a proposal.

        Args:
            epoch: The epoch in which the caller leads.
            base_offset: The proposal is rejected if the log does not end here.
            records: The records to append. Must not be empty.
            commit_ms: How long to wait for the commit after the append; None to wait for the append
                only.

        Returns:
            A future with the end offset, completed after the append or the commit.

        Raises:
            ApiError: RECORD_LIST_TOO_LARGE.
            OverloadedError: Too many proposals are waiting, or the driver's queue is full.
        """
        if self._count >= PROPOSALS_MAX:
            raise OverloadedError(f"{PROPOSALS_MAX} proposals are waiting to be appended")
        size_bytes = 0
        for value, key, _, _ in records:
            size_bytes += len(value or b"") + len(key or b"")
        if len(records) > PROPOSAL_RECORDS_MAX or size_bytes > PROPOSAL_BYTES_MAX:
            raise ApiError(
                ErrorCode.RECORD_LIST_TOO_LARGE,
                f"a proposal can have at most {PROPOSAL_RECORDS_MAX} records and "
                f"{PROPOSAL_BYTES_MAX} bytes, got {len(records)} records and {size_bytes} bytes",
            )
        group = self._open
        if group is None or not _continues(group, epoch, base_offset, len(records), size_bytes):
            group = Group(
                call=next(self._numbers),
                epoch=epoch,
                base_offset=base_offset,
                end_offset=base_offset,
                refused_before=self.refused_proposals,
            )
            self._submit(group)
            self._open = self._groups[group.call] = group
        group.records += records
        group.size_bytes += size_bytes
        group.end_offset = Offset(group.end_offset + len(records))
        future: asyncio.Future[Offset] = asyncio.get_running_loop().create_future()
        group.waiting.append(WaitingProposal(group.end_offset, future, commit_ms))
        self._count += 1
        return future

    def take(self, group: Group) -> ProposalMade:
        """Stop adding proposals to a group, and return the event that passes it to `step`."""
        if self._open is group:
            self._open = None
        return ProposalMade(
            call=group.call,
            epoch=group.epoch,
            base_offset=group.base_offset
            if group.refused_before == self.refused_proposals
            else IMPOSSIBLE_OFFSET,
            count=len(group.records),
            records=tuple(group.records),
        )

    def accept(self, call: int) -> None:
        """Complete the proposals of a group that was appended, each with its own end offset."""
        group = self._end(call)
        for end_offset, future, commit_ms in group.waiting:
            if commit_ms is None:
                resolve(future, end_offset)
            else:
                self._on_appended(group.epoch, end_offset, future, commit_ms)

    def refuse(self, call: int, make_error: Callable[[], Exception]) -> None:
        """Fail every proposal in a rejected group, calling `make_error` for each one."""
        self.refused_proposals += 1
        for waiter in self._end(call).waiting:
            fail(waiter.future, make_error())

    def refuse_all(self, make_error: Callable[[], Exception]) -> None:
        for call in list(self._groups):
            self.refuse(call, make_error)

    def _end(self, call: int) -> Group:
        group = self._groups.pop(call)
        if self._open is group:
            self._open = None
        self._count -= len(group.waiting)
        return group


def _continues(
    group: Group, epoch: Epoch, base_offset: Offset, count: int, size_bytes: int
) -> bool:
    return (
        epoch == group.epoch
        and base_offset == group.end_offset
        and len(group.records) + count <= GROUP_RECORDS_MAX
        and group.size_bytes + size_bytes <= GROUP_BYTES_MAX
    )
