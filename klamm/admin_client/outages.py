"""Finds the outages of the quorum, and their lengths. Pure.

Without a majority nothing is committed, so no record says that an outage has begun. There are
three kinds of evidence:

    events of a local cluster   kills, pauses and cuts give the exact time of the loss
    a gap in the metadata log   an idle leader writes NoOp records, so a gap is an outage
    a read that fails           the outage still lasts, or the reader is cut off itself
"""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from klamm.admin_client.changes import NodeEvent, NodeEventKind
from klamm.common.quorum.status import electable

SILENCE_MS = 2_500
"""A gap in the log is an outage if it is this much longer than the interval of NoOp records. An
ordinary failover is shorter."""


class Phase(Enum):
    """What a notice says about the quorum."""

    MAJORITY_LOST = auto()
    MAJORITY_BACK = auto()
    """The outage goes on until a leader commits a record."""
    STALLED = auto()
    """A gap in the log begins."""
    ENDED = auto()
    UNREACHABLE = auto()
    REACHABLE = auto()


class Notice(NamedTuple):
    """A step of an outage."""

    at_ms: int
    """In ms since the Unix epoch."""
    phase: Phase
    what: str
    length: str = ""
    """For ENDED: such as `4.2 s`, `about 4.2 s` or `at most 4.2 s`."""


@dataclass(slots=True)
class _Loss:
    """A period in which the events of nodes leave no majority."""

    began_ms: int
    ended_ms: int | None = None


class Outages:
    """Turns evidence into notices. Events and records each come in their own order; a record may
    come after later events."""

    def __init__(self, voters: Collection[str] = ()) -> None:
        self.voters = voters
        """The names of the voters."""
        self._down = set[str]()
        self._cuts = Counter[frozenset[str]]()
        self._losses = list[_Loss]()
        """The losses after which no commit is known."""
        self._last_record_ms = 0
        self._idle_ms: int | None = None
        """The interval of NoOp records. They can be disabled, and a busy leader writes none."""
        self._epoch_has_no_op = False
        self._gap_ms: tuple[int, int] | None = None
        """The beginning and the end of a gap whose length has not been reported."""
        self._unreachable_ms: int | None = None

    @property
    def has_majority(self) -> bool:
        """False if the events so far leave no voter that can reach a majority."""
        return not self.voters or bool(electable(self.voters, self._down, self._cuts))

    def on_node_event(self, event: NodeEvent) -> Iterator[Notice]:
        """The notice if this event takes the majority away, or brings it back."""
        had_majority = self.has_majority
        if event.kind is NodeEventKind.CUT_OFF:
            self._cuts += Counter(event.links)
        elif event.kind is NodeEventKind.RECONNECTED:
            self._cuts -= Counter(event.links)
        elif event.kind.ends_failure:
            self._down.discard(event.node)
        else:
            self._down.add(event.node)
        if had_majority and not self.has_majority:
            self._losses.append(_Loss(event.at_ms))
            yield Notice(event.at_ms, Phase.MAJORITY_LOST, "the quorum lost its majority")
        elif self._losses and self.has_majority and not had_majority:
            self._losses[-1].ended_ms = event.at_ms
            yield Notice(event.at_ms, Phase.MAJORITY_BACK, "a majority of the controllers is back")

    def on_compaction(self) -> None:
        """The next record does not follow the last one."""
        self._last_record_ms = 0

    def on_record(self, at_ms: int, *, is_election: bool, is_no_op: bool) -> Iterator[Notice]:
        """The notices that follow from a committed record, which was appended at `at_ms`."""
        if losses := [loss for loss in self._losses if loss.began_ms <= at_ms]:
            latest = losses[-1]
            is_back = latest.ended_ms is not None and latest.ended_ms <= at_ms
            # A controller that was started by hand has no event, but an election proves a majority.
            if not is_back and not (is_election and at_ms > latest.began_ms + SILENCE_MS):
                return  # A leader has appended it before noticing the loss.
            del self._losses[: len(losses)]
            is_exact = self._last_record_ms and (is_election or is_no_op or self._idle_ms)
            yield self._end(losses[0].began_ms, at_ms, "" if is_exact else "at most ")
        elif self._last_record_ms:
            yield from self._check_gap(at_ms, is_election=is_election, is_no_op=is_no_op)
        self._last_record_ms = at_ms
        if is_election:
            self._epoch_has_no_op = False

    def on_read(self, now_ms: int, *, is_confirmed: bool) -> Iterator[Notice]:
        """The notices after all available records were read.

        Args:
            is_confirmed: Whether an active controller has confirmed the end of the log.
        """
        if is_confirmed and self._unreachable_ms is not None:
            self._unreachable_ms = None
            yield Notice(now_ms, Phase.REACHABLE, "an active controller can be reached again")
        elif not is_confirmed and self._unreachable_ms is None:
            self._unreachable_ms = now_ms
            since = "it is unknown since when"
            if self._losses:
                lost_for = _length(now_ms - self._losses[-1].began_ms)
                since = f"the majority was lost {lost_for} earlier"
            elif self._last_record_ms:
                silent_for = _length(now_ms - self._last_record_ms)
                since = f"the last known commit was {silent_for} earlier"
            yield Notice(now_ms, Phase.UNREACHABLE, f"no active controller can be reached; {since}")

    def _check_gap(self, at_ms: int, *, is_election: bool, is_no_op: bool) -> Iterator[Notice]:
        last_ms = self._last_record_ms
        is_long = at_ms - last_ms > (self._idle_ms or 0) + SILENCE_MS
        if is_long and is_election and self._idle_ms is None:
            yield self._end(last_ms, at_ms, "at most ")
        elif is_long and (is_election or self._epoch_has_no_op):
            if self._gap_ms is None:
                what = "the quorum stopped committing: it had no majority, or no working leader"
                yield Notice(last_ms + 1, Phase.STALLED, what)
            self._gap_ms = (last_ms if self._gap_ms is None else self._gap_ms[0], at_ms)
        elif is_no_op:
            self._idle_ms = at_ms - last_ms
            self._epoch_has_no_op = True
        if self._gap_ms is None:
            return
        began_ms, ended_ms = self._gap_ms
        if is_election:
            yield self._end(began_ms, at_ms, "about ")
        # One record proves nothing: a leader that is resumed may append it without a majority.
        elif not is_long and (is_no_op or at_ms > ended_ms + SILENCE_MS):
            yield self._end(began_ms, ended_ms, "about ")

    def _end(self, began_ms: int, ended_ms: int, precision: str) -> Notice:
        self._gap_ms = None
        if self._unreachable_ms is not None and self._unreachable_ms < ended_ms:
            self._unreachable_ms = None
        length = precision + _length(ended_ms - began_ms)
        what = f"the quorum works again: the outage lasted {length}"
        return Notice(ended_ms, Phase.ENDED, what, length)


def _length(ms: int) -> str:
    return f"{max(0, ms) / 1_000:,.1f} s"
