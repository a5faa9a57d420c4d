"""Builds the console's Raft view, which shows each controller's log, peers and events.

    offset         0     1     57    58    60
    controller-1   1 ★   1 ■ | 1 ■   1 ■           cut off, with an uncommitted tail
    controller-2   1 ★   1 ■   2 ★   2 ■   2 ■ |

Each log is drawn as a horizontal strip, and all strips share the same columns. A new column starts
wherever any log has a high watermark or starts a new run of records, so a column's width does not
reflect its number of records.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import pairwise

from klamm.quorum_status import wording
from klamm.quorum_status.event_codec import entries_from_wire
from klamm.quorum_status.event_wording import describe_event
from klamm.quorum_status.events import EventKind, RaftEvent, VoteRefusal
from klamm.quorum_status.status import ControllerStatus, QuorumStatus
from klamm.v1 import quorum_pb2 as pb

RUNS_SHOWN = 12
"""This many of the latest runs of each log get columns of their own."""

ELECTIONS_SHOWN = 3
"""So do this many of the latest leader changes, even if many voter changes have followed them."""


class Kind(StrEnum):
    """What a box stands for. The page has a symbol for each kind."""

    LEADER_CHANGE = "leader-change"
    VOTERS = "voters"
    METADATA = "metadata"
    OMITTED = "omitted"
    """Records of several runs, or records that the controller's outline does not have."""


KINDS = {
    pb.LOG_RUN_KIND_LEADER_CHANGE: Kind.LEADER_CHANGE,
    pb.LOG_RUN_KIND_VOTERS: Kind.VOTERS,
    pb.LOG_RUN_KIND_DATA: Kind.METADATA,
}


@dataclass(frozen=True, slots=True)
class Box:
    """One controller's records in one column."""

    kind: Kind
    epoch: int | None
    """None if the kind is OMITTED."""


@dataclass(frozen=True, slots=True)
class Event:
    """A Raft event in words, and how often it has happened."""

    first_ms: int
    last_ms: int
    """When it first and last happened, in ms since the Unix epoch."""
    election_epoch: int
    """The epoch of the election that the event led up to, or resulted from."""
    text: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Strip:
    """One controller's row."""

    name: str
    caption: str
    """Its own role and epoch, or why its log is unknown."""
    high_watermark: int | None
    """The offset below which the controller knows that records are committed. None if its log is
    unknown."""
    boxes: list[Box | None]
    """For each column; None after the end of the log."""
    truncated: list[Box | None]
    """For each column, what the latest truncation removed. Empty if no truncation is shown."""
    hears: list[bool | None]
    """For each controller, in the order of the strips; None if that is unknown, and for itself."""
    events: list[Event] | None
    """The oldest first; None if they are unknown."""


@dataclass(frozen=True, slots=True)
class Drawing:
    columns: list[tuple[int, int]]
    """The start offset and the end offset (exclusive) of each column."""
    strips: list[Strip]


def draw(quorum: QuorumStatus) -> Drawing:
    """The strips of all controllers, from descriptions that include their logs and events."""
    descriptions = [
        description
        for controller in quorum.controllers
        if (description := _description(controller)) is not None
    ]
    columns = list(pairwise(sorted(set[int]().union(*map(_boundaries, descriptions)))))
    return Drawing(
        columns, [_strip(controller, quorum, columns) for controller in quorum.controllers]
    )


def _description(controller: ControllerStatus) -> pb.DescribeQuorumResponse | None:
    return None if controller.view is None else controller.view.description


def _log_end(description: pb.DescribeQuorumResponse) -> int:
    """The end offset of the log that a controller described. Its Raft state may be further ahead
    while a write waits for the disk."""
    runs = description.responder_log.runs
    return runs[-1].end_offset if runs else description.responder_log_end_offset


def _shown_truncation(description: pb.DescribeQuorumResponse) -> Sequence[pb.LogRun]:
    """The truncated runs, until the strip has moved past them."""
    log = description.responder_log
    first_offset = log.runs[-RUNS_SHOWN:][0].start_offset if log.runs else 0
    return [run for run in log.truncated[:RUNS_SHOWN] if run.start_offset >= first_offset]


def _boundaries(description: pb.DescribeQuorumResponse) -> set[int]:
    log = description.responder_log
    elections = [run for run in log.runs if run.kind == pb.LOG_RUN_KIND_LEADER_CHANGE]
    runs = [*elections[-ELECTIONS_SHOWN:], *log.runs[-RUNS_SHOWN:], *_shown_truncation(description)]
    end = _log_end(description)
    offsets = {end, *(run.start_offset for run in runs), *(run.end_offset for run in runs)}
    if min(offsets) < description.high_watermark < end:
        offsets.add(description.high_watermark)
    return offsets


def _strip(
    controller: ControllerStatus, quorum: QuorumStatus, columns: list[tuple[int, int]]
) -> Strip:
    description = _description(controller)
    hears = [_hears(controller, other) for other in quorum.controllers]
    if description is None:
        caption = f"{controller.state}, log unknown"
        return Strip(
            name=controller.name,
            caption=caption,
            high_watermark=None,
            boxes=[None for _ in columns],
            truncated=[],
            hears=hears,
            events=None,
        )
    boxes = [
        (_box(description.responder_log.runs, start, end) or Box(Kind.OMITTED, None))
        if end <= _log_end(description)
        else None
        for start, end in columns
    ]
    truncated = _shown_truncation(description)
    entries = entries_from_wire(description.responder_events)
    return Strip(
        name=controller.name,
        caption=f"{wording.role(controller)}, epoch {description.leader_epoch}",
        high_watermark=min(description.high_watermark, _log_end(description)),
        boxes=boxes,
        truncated=[_box(truncated, start, end) for start, end in columns] if truncated else [],
        hears=hears,
        events=[
            Event(
                entry.first_ms,
                entry.last_ms,
                _election_epoch(entry.event),
                describe_event(entry.event, quorum.name),
                entry.count,
            )
            for entry in entries
        ],
    )


def _election_epoch(event: RaftEvent) -> int:
    """Pre-votes and the loss of a leader happen one epoch before the election that they lead to."""
    is_loss = event.kind in (EventKind.LOST_LEADER, EventKind.STOPPED_LEADING)
    is_pre_vote = event.pre_vote and event.refusal is not VoteRefusal.OLD_EPOCH
    return event.epoch + 1 if is_loss or is_pre_vote else event.epoch


def _box(runs: Sequence[pb.LogRun], start: int, end: int) -> Box | None:
    """The box for a column, if one of the runs has all its offsets."""
    for run in runs:
        if run.start_offset <= start and end <= run.end_offset and run.kind in KINDS:
            return Box(KINDS[run.kind], run.epoch)
    return None


def _hears(listener: ControllerStatus, other: ControllerStatus) -> bool | None:
    """Only the listener's own word counts: a link may fail in one direction."""
    description = _description(listener)
    return None if description is None else description.responder_hears.get(other.id)
