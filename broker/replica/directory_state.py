"""The state machine of a replica's directory. This module does no I/O.

    found at the start                         SUSPENDED
      │                                     OPEN │   ▲ another registration or history
      │                                          ▼   │
      ├─ its log can be opened ─▶ LOADED ─OPEN─▶ IN_USE ◀─CREATE─ ABSENT
      │                              ▲                              │ ▲
      ├─ disk full ─▶ NO_SPACE_TO_OPEN ⇄ OPENING        that failed ▼ │ tried again
      ├─ disk error ─▶ UNREADABLE                    NO_SPACE_TO_CREATE, CREATION_FAILED
      └─ records without a topic id ─▶ UNIDENTIFIED

DELETE and KEEP_AS_STRAY both rename the directory, after which the state is ABSENT. If a thread is
still using the old path, the state is RENAMED until the thread finishes. If the rename fails, the
state becomes NO_SPACE_TO_OPEN or UNREADABLE.

    state               assigned to this broker     not assigned, or of another topic
    ABSENT              CREATE (1)                  FORGET
    LOADED, SUSPENDED   OPEN (2)                    DELETE (3)
    IN_USE              OPEN                        DELETE (3)
    NO_SPACE_TO_OPEN     WAIT                        WAIT until it can be deleted (3)
    OPENING, RENAMED    WAIT                        WAIT
    UNREADABLE          WAIT                        KEEP_AS_STRAY
    UNIDENTIFIED        WAIT (4)                    KEEP_AS_STRAY

In these notes, the metadata history has *changed* if it is not the one that the broker last
followed, for example after the controllers were restored from a backup (`disk/strays.py`).

1. WAIT until the controllers know that the log is missing, since an empty log would hide the loss.
2. If the history has changed and the log predates the last unclean election, following a leader
   could truncate the log. In that case, WAIT for a leader. If another broker leads, REPORT_LOSS
   while the controllers consider this replica complete, and then KEEP_AS_STRAY. Also WAIT while the
   log's last epoch is ahead of the partition's leader epoch. After a history change, a leader waits
   even if the two epochs are equal.
3. KEEP_AS_STRAY if the history has changed, because the metadata then does not prove that the
   partition was deleted.
4. KEEP_AS_STRAY once the controllers know about the loss and another broker leads.

An assigned partition is therefore set aside only when its empty replacement cannot be mistaken for
a complete replica. NO_SPACE_TO_CREATE and CREATION_FAILED are treated like ABSENT.
`LocalPartitions` holds the states and performs the actions. See
docs/decisions/051-one-rule-for-deleting.md.
"""

from enum import Enum, auto
from typing import NamedTuple

from klamm.common.ids import LOG_START, NO_EPOCH, NO_NODE, Epoch, NodeId, Offset, TopicId
from klamm.metadata.image import PartitionImage


class State(Enum):
    """What is on disk under a partition's name, and how this broker is using it."""

    ABSENT = auto()
    """There is no directory."""
    NO_SPACE_TO_CREATE = auto()
    """There is no directory, because the disk was full or too many files were open."""
    CREATION_FAILED = auto()
    """There is no directory, because of some other error. The topic's next change retries."""
    RENAMED = auto()
    """The directory is gone, but a thread is still using its path (`directory_files`)."""
    LOADED = auto()
    """Its log is open, but no replica uses it yet."""
    IN_USE = auto()
    """It belongs to a `Partition`, even if that has gone offline after a disk error."""
    SUSPENDED = auto()
    """Its `Partition` has no role, because the log has to be checked again, as at a start."""
    NO_SPACE_TO_OPEN = auto()
    """Its log could not be opened because the disk was full. Nothing is lost."""
    OPENING = auto()
    """A thread is retrying to open its log."""
    UNREADABLE = auto()
    """Its log could not be opened for another reason. It is left as it is."""
    UNIDENTIFIED = auto()
    """It has records, but no readable topic id. It is left as it is."""


NOT_CREATED = frozenset(
    {State.ABSENT, State.NO_SPACE_TO_CREATE, State.CREATION_FAILED, State.RENAMED}
)
"""The states without a directory."""

NOT_OPENED = frozenset(
    {State.NO_SPACE_TO_OPEN, State.OPENING, State.UNREADABLE, State.UNIDENTIFIED}
)
"""The states of a directory whose log is not open."""

UNCHECKED = frozenset({State.LOADED, State.SUSPENDED})
"""The states of an open log that has not been compared with the metadata yet."""

END_NOT_KNOWN_YET = frozenset({State.ABSENT, State.RENAMED, State.NO_SPACE_TO_OPEN, State.OPENING})
"""The states in which the end of an assigned partition's log is not known yet."""

OFFLINE = NOT_OPENED | {State.NO_SPACE_TO_CREATE, State.CREATION_FAILED}
"""The states in which clients get KAFKA_STORAGE_ERROR, and another replica should lead."""


class Action(Enum):
    """What to do with a directory."""

    OPEN = auto()
    """Let the replica use its log."""
    CREATE = auto()
    """Create it, with an empty log."""
    WAIT = auto()
    """Leave it as it is. The broker has no replica of the partition meanwhile."""
    REPORT_LOSS = auto()
    """Tell the controllers that the replica may lack records, and wait."""
    KEEP_AS_STRAY = auto()
    """Rename it for an operator to inspect, and then decide again."""
    DELETE = auto()
    """Rename it, and remove it later. Then decide again."""
    FORGET = auto()
    """There is no directory, and none is needed."""


RELEASING = frozenset({Action.KEEP_AS_STRAY, Action.DELETE, Action.FORGET})
"""The actions that free the directory's name."""


class Directory(NamedTuple):
    """What is known of a directory."""

    state: State
    topic_id: TopicId | None = None
    """None if there is no directory, or its topic id could not be read."""
    end_offset: Offset = LOG_START
    """The end offset of its log, if that is open."""
    last_epoch: Epoch = NO_EPOCH
    """The leader epoch of its last record, even if that is deleted; NO_EPOCH if that is unknown, or
    if its log is not open."""


class Assignment(NamedTuple):
    """A partition that the metadata assigns to this broker."""

    topic_id: TopicId
    partition: PartitionImage


class Verdict(NamedTuple):
    action: Action
    reason: str = ""
    """Why the directory is kept as a stray or needs an operator, for the log."""


def decide(
    directory: Directory,
    assignment: Assignment | None,
    me: NodeId,
    *,
    is_history_followed: bool,
    are_losses_reported: bool,
) -> Verdict:
    """Decide what happens to a directory; see the table above.

    Args:
        assignment: The partition with the directory's name; None if it does not exist, or has no
            replica on this broker.
        is_history_followed: The metadata continues the history that the log directory has followed.
        are_losses_reported: The controllers know which replicas of this broker lack records.
    """
    if directory.state in (State.OPENING, State.RENAMED):
        return Verdict(Action.WAIT)
    if directory.state in NOT_CREATED:
        if assignment is None:
            return Verdict(Action.FORGET)
        return Verdict(Action.CREATE if are_losses_reported else Action.WAIT)
    if assignment is None or directory.topic_id not in (None, assignment.topic_id):
        return _decide_unassigned(directory.state, is_history_followed)
    partition = assignment.partition
    if directory.state is State.UNIDENTIFIED and _can_replace_with_empty_log(partition, me):
        reason = "its topic id cannot be read; it will be replaced by the leader's log"
        return Verdict(Action.KEEP_AS_STRAY, reason)
    if directory.state in NOT_OPENED:
        return Verdict(Action.WAIT)
    if directory.state in UNCHECKED:
        return _decide_by_epoch(directory.last_epoch, partition, me, is_history_followed)
    return Verdict(Action.OPEN)


def _decide_by_epoch(
    last_epoch: Epoch, partition: PartitionImage, me: NodeId, is_history_followed: bool
) -> Verdict:
    """Compare the epoch of a log's last record with the metadata."""
    would_continue = last_epoch == partition.leader_epoch and partition.leader == me
    if last_epoch > partition.leader_epoch or (would_continue and not is_history_followed):
        # Replicas compare their logs by epoch, and recovery treats a decreasing epoch as
        # corruption.
        reason = (
            f"its log has leader epoch {last_epoch}, but the controllers have only reached "
            f"{partition.leader_epoch}: they seem to be running on an old copy of their disks"
        )
        return Verdict(Action.WAIT, reason)
    if NO_EPOCH < last_epoch < partition.unclean_epoch and not is_history_followed:
        return _decide_before_truncation(partition, me)
    return Verdict(Action.OPEN)


def _decide_unassigned(state: State, is_history_followed: bool) -> Verdict:
    if state is State.NO_SPACE_TO_OPEN and is_history_followed:
        return Verdict(Action.WAIT)
    if state in NOT_OPENED:
        reason = "it cannot be opened and is not assigned to this broker"
        return Verdict(Action.KEEP_AS_STRAY, reason)
    if is_history_followed:
        return Verdict(Action.DELETE)
    reason = "it is not assigned to this broker, but there is no record of its deletion"
    return Verdict(Action.KEEP_AS_STRAY, reason)


def _decide_before_truncation(partition: PartitionImage, me: NodeId) -> Verdict:
    """Decide about a log that predates an unclean election or a restore, on a disk that has been
    away. It may hold the only copy of its records, which it would delete as a follower."""
    if partition.leader == me:
        return Verdict(Action.OPEN)
    if partition.leader == NO_NODE:  # It may be elected, and so might an empty successor.
        return Verdict(Action.WAIT)
    if me in (*partition.isr, *partition.elr):
        return Verdict(Action.REPORT_LOSS)
    reason = "the partition continued without these records after an unclean election or a restore"
    return Verdict(Action.KEEP_AS_STRAY, reason)


def _can_replace_with_empty_log(partition: PartitionImage, me: NodeId) -> bool:
    """Whether an empty log may replace this replica: another broker leads, and the controllers know
    that this one is incomplete until it has caught up."""
    return me in partition.lost and partition.leader not in (NO_NODE, me)
