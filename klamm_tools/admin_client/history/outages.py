"""Detects quorum outages and measures their duration.

Without a majority nothing is committed, so no record marks the start of an outage. There are three
kinds of indirect evidence:

    node events        in a local cluster, kills, pauses and cuts show when the majority was lost
    a gap in the log   even an idle leader writes NoOp records, so a long gap is an outage
    a failed read      either an outage is in progress, or the reader itself is cut off
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from klamm_tools.admin_client.history.node_events import NodeEvent, NodeFailures

OUTAGE_GAP_MS = 2_500
"""A gap in the log is an outage if it is this much longer than the interval of NoOp records. An
ordinary failover is shorter."""


class Phase(Enum):
    """What a notice says about the quorum."""

    MAJORITY_LOST = auto()
    MAJORITY_BACK = auto()
    """The outage continues until a leader commits a record."""
    STALLED = auto()
    """A gap in the log begins."""
    ENDED = auto()
    UNREACHABLE = auto()
    REACHABLE = auto()


class Precision(Enum):
    EXACT = auto()
    """Measured from the node event that cost the quorum its majority."""
    ESTIMATE = auto()
    """Measured as a gap between records, in a log with regular NoOp records."""
    UPPER_BOUND = auto()
    """The quorum may have been working but idle for part of the time."""


class Duration(NamedTuple):
    ms: int
    precision: Precision


class Notice(NamedTuple):
    """A history entry that reports one phase of an outage."""

    at_ms: int
    """In ms since the Unix epoch."""
    phase: Phase
    duration: Duration | None = None
    """For ENDED, how long the outage lasted. For UNREACHABLE, how long so far, if known."""


@dataclass(slots=True)
class _MajorityLoss:
    """A period without a majority, according to the node events."""

    began_ms: int
    ended_ms: int | None = None


class Outages:
    """Turns evidence into notices. Node events must arrive in order, and so must records, but a
    record may arrive after a node event that happened later."""

    def __init__(self, voters: Collection[str] = ()) -> None:
        self.voters = voters
        """The names of the voters."""
        self.unreachable: Notice | None = None
        """The UNREACHABLE notice, for as long as no active controller can be reached."""
        self._failures = NodeFailures()
        self._losses = list[_MajorityLoss]()
        """The losses of the majority that no known commit has followed yet."""
        self._last_record_ms = 0
        self._no_op_interval_ms: int | None = None
        """The interval between NoOp records, if seen. They can be disabled or crowded out."""
        self._epoch_has_no_op = False
        self._gap_ms: tuple[int, int] | None = None
        """The start and end of a gap whose duration has not been reported yet."""

    def on_node_event(self, event: NodeEvent) -> Iterator[Notice]:
        """Yield a notice if this event costs the quorum its majority, or restores the majority."""
        had_majority = self._failures.has_majority(self.voters)
        self._failures.apply(event)
        has_majority = self._failures.has_majority(self.voters)
        if had_majority and not has_majority:
            self._losses.append(_MajorityLoss(event.at_ms))
            yield Notice(event.at_ms, Phase.MAJORITY_LOST)
        elif self._losses and has_majority and not had_majority:
            self._losses[-1].ended_ms = event.at_ms
            yield Notice(event.at_ms, Phase.MAJORITY_BACK)

    def on_compaction(self) -> None:
        """Note that records were skipped, so the gap before the next record is not an outage."""
        self._last_record_ms = 0

    def on_record(self, at_ms: int, *, is_election: bool, is_no_op: bool) -> Iterator[Notice]:
        """Yield the notices implied by a committed record that was appended at `at_ms`."""
        if losses := [loss for loss in self._losses if loss.began_ms <= at_ms]:
            latest = losses[-1]
            is_back = latest.ended_ms is not None and latest.ended_ms <= at_ms
            # A controller that was started by hand has no event, but an election proves a majority.
            if not is_back and not (is_election and at_ms > latest.began_ms + OUTAGE_GAP_MS):
                return  # The leader appended this record before it noticed the loss.
            del self._losses[: len(losses)]
            is_exact = self._last_record_ms and (is_election or is_no_op or self._no_op_interval_ms)
            precision = Precision.EXACT if is_exact else Precision.UPPER_BOUND
            yield self._end_outage(losses[0].began_ms, at_ms, precision)
        elif self._last_record_ms:
            yield from self._check_gap(at_ms, is_election=is_election, is_no_op=is_no_op)
        self._last_record_ms = at_ms
        if is_election:
            self._epoch_has_no_op = False

    def on_read(self, now_ms: int, *, is_confirmed: bool) -> Iterator[Notice]:
        """Yield a notice if reachability changed. Call this after reading all available records.

        Args:
            is_confirmed: Whether an active controller has confirmed the end of the log.
        """
        if is_confirmed and self.unreachable is not None:
            self.unreachable = None
            yield Notice(now_ms, Phase.REACHABLE)
        elif not is_confirmed and self.unreachable is None:
            duration = None
            if self._losses:
                duration = Duration(now_ms - self._losses[-1].began_ms, Precision.EXACT)
            elif self._last_record_ms:
                duration = Duration(now_ms - self._last_record_ms, Precision.UPPER_BOUND)
            self.unreachable = Notice(now_ms, Phase.UNREACHABLE, duration)
            yield self.unreachable

    def _check_gap(self, at_ms: int, *, is_election: bool, is_no_op: bool) -> Iterator[Notice]:
        last_ms = self._last_record_ms
        is_long = at_ms - last_ms > (self._no_op_interval_ms or 0) + OUTAGE_GAP_MS
        if is_long and is_election and self._no_op_interval_ms is None:
            yield self._end_outage(last_ms, at_ms, Precision.UPPER_BOUND)
        elif is_long and (is_election or self._epoch_has_no_op):
            if self._gap_ms is None:
                yield Notice(last_ms + 1, Phase.STALLED)
            self._gap_ms = (last_ms if self._gap_ms is None else self._gap_ms[0], at_ms)
        elif is_no_op:
            self._no_op_interval_ms = at_ms - last_ms
            self._epoch_has_no_op = True
        if self._gap_ms is None:
            return
        began_ms, ended_ms = self._gap_ms
        if is_election:
            yield self._end_outage(began_ms, at_ms, Precision.ESTIMATE)
        # One record proves nothing: a leader that is resumed may append it without a majority.
        elif not is_long and (is_no_op or at_ms > ended_ms + OUTAGE_GAP_MS):
            yield self._end_outage(began_ms, ended_ms, Precision.ESTIMATE)

    def _end_outage(self, began_ms: int, ended_ms: int, precision: Precision) -> Notice:
        self._gap_ms = None
        if self.unreachable is not None and self.unreachable.at_ms < ended_ms:
            self.unreachable = None
        return Notice(ended_ms, Phase.ENDED, Duration(ended_ms - began_ms, precision))
