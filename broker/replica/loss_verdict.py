"""Decides whether a replica has lost committed records, and what its broker should report.

    Evidence ──judge──▶ LossVerdict ──report_for──▶ a report to the controllers, or none

The controllers normally elect only replicas that are in the ISR or are *eligible*, meaning that
they had every committed record when they left the ISR. A report removes the replica from both sets.
Until it has caught up, it can be elected only if no better replica is left, for example by an
unclean recovery. A current leader keeps leading if no running replica could replace it.

    verdict                        what it means
    COMPLETE                       nothing is missing
    PERHAPS_LOST                   records may be missing
    UNUSABLE                       its log cannot be used now
    PERHAPS_LOST_BY_POWER_FAILURE  the last records may be gone
    LOST_BY_POWER_FAILURE          the last records are gone
    LOST                           committed records are gone
    DAMAGED                        flushed records are gone or damaged

Unlike LOST, DAMAGED cannot be explained by a power failure. It tells an unclean recovery not to
trust this log's end offset.

`judge` returns the verdict of the first row that applies. A log is *checked* when the broker starts
or registers again, or, if it cannot be opened then, as soon as it opens. The log's high watermark
is saved outside the partition's directory, so it survives the loss of that directory. *Marks* are
empty files that log recovery leaves in the directory (`disk/marks.py`).

     #  the evidence at a check                                          verdict
     1  there is no directory, and the loss is accepted (A)              COMPLETE
     2  the directory belongs to another topic with the same name        PERHAPS_LOST (P)
     3  the log cannot be opened until the disk has room                 PERHAPS_LOST (P)
     4  the log cannot be opened, or its topic id cannot be read         DAMAGED
     5  the log is marked as lost: recovery has missed flushed records   DAMAGED
     6  the log is missing or empty, and the disk is new or emptied: it  DAMAGED
        has no checkpoint at all. Not if the loss is accepted (A)
     7  the directory is missing, but had flushed and committed records  DAMAGED
     8  the log is missing or ends below its saved high watermark, and   LOST (P)
        that high watermark is above zero
     9  there is no directory, but the partition may simply be new       PERHAPS_LOST (P)
    10  the log is marked as perhaps lost: recovery has found a damaged  PERHAPS_LOST (P)
        batch, or has cut off data that may have been flushed (F)
    11  the directory is a copy of a running broker's, or the machine    PERHAPS_LOST (P)
        went down under a broker that acknowledged from memory (F)
    12  none of these                                                    COMPLETE

    (A) The controllers already know that the partition's records are gone, and they wait for an
        unclean election.
    (F) A broker flushes records before it acknowledges them, so a power failure is no worse than a
        kill: it takes or tears only writes that nobody relies on. Brokers up to commit 6beb3b15
        did not. A disk that ignores fsync shows in row 8.
    (P) The verdict ends in _BY_POWER_FAILURE if the machine went down while the broker ran.

     #  the evidence while the broker runs                               verdict
    13  the log cannot be opened or created, or a disk error has taken   UNUSABLE
        the partition offline
    14  the log is not in use yet, for example because the controllers   PERHAPS_LOST
        were restored from a backup that does not account for it
    15  the leader has removed tombstones or markers that the log lacks  LOST
    16  the log has a damaged batch                                      DAMAGED
    17  the check has found the log DAMAGED, and since then the replica  DAMAGED
        has neither led nor fetched from a leader
    18  none of these                                                    COMPLETE

`report_for` says whether a verdict is reported:

    rows                 reported if                      why
    1, 12, 17, 18        never                            the controllers would learn nothing
    2, 3, 9-11, 14, 15   it is in the ISR, or eligible    otherwise it is not elected anyway
    4-8                  it is in the ISR, or eligible;   as above;
                         or there is no leader;           an unclean election prefers other logs;
                         or its topic id cannot be read   its directory is replaced only after that
    13                   it leads; or another replica     another replica has to take over;
                         does, and it is in the ISR,      writes must not wait for it
                         eligible, or may be about to be
    16                   another replica leads; or it     otherwise it may be the last copy, and a
                         leads, and another could lead    report could take the partition offline

If a partition has no leader, its last leader also reports a power failure, even if that replica is
neither in the ISR nor eligible. The controllers need to know, because they can still elect it.

The controllers handle the reports in `controller/plan/losses.py`. The table in
`controller/plan/election.py` has the exact conditions under which a replica leads. See
docs/decisions/033-eligible-leader-replicas.md.
"""

from enum import Enum, auto
from typing import NamedTuple, Self

from broker.replica.directory_state import NOT_CREATED, OFFLINE, UNCHECKED, State
from klamm.common.ids import LOG_START, NO_NODE, NodeId, Offset
from klamm.metadata.image import PartitionImage


class LossVerdict(Enum):
    """Whether a replica still has all its committed records; see the table above."""

    COMPLETE = auto()
    PERHAPS_LOST = auto()
    UNUSABLE = auto()
    PERHAPS_LOST_BY_POWER_FAILURE = auto()
    LOST_BY_POWER_FAILURE = auto()
    LOST = auto()
    DAMAGED = auto()


CERTAIN_LOSSES = frozenset(
    {LossVerdict.LOST_BY_POWER_FAILURE, LossVerdict.LOST, LossVerdict.DAMAGED}
)
"""The verdicts that say for certain that records are missing."""

BY_POWER_FAILURE = frozenset(
    {LossVerdict.PERHAPS_LOST_BY_POWER_FAILURE, LossVerdict.LOST_BY_POWER_FAILURE}
)
"""The verdicts that a power failure explains, so that the controllers recover by themselves."""


class SavedLogState(NamedTuple):
    """What the last checkpoint and the marks say about a log."""

    high_watermark: Offset = LOG_START
    is_marked_lost: bool = False
    is_marked_perhaps_lost: bool = False


class Evidence(NamedTuple):
    """Everything that a broker knows about whether one of its replicas has lost records."""

    state: State
    """The state of the replica's directory."""
    is_checked: bool
    """Whether the log's check is over, which determines which of the following fields matter."""

    # At a check.
    end_offset: Offset = LOG_START
    """The end offset of the log, if the log is open."""
    saved: SavedLogState | None = None
    """None if the log is neither in the checkpoint nor marked."""
    is_of_another_topic: bool = False
    """The directory's topic id differs from the partition's."""
    is_loss_accepted: bool = False
    """The controllers know that the partition's records are gone, and await an unclean election."""
    is_disk_new: bool = False
    """The broker has found no checkpoint of high watermarks at all."""
    is_flushed_log_missing: bool = False
    """The log had a recovery point above zero, but the broker has not found its directory."""
    has_lost_power: bool = False
    """The boot id has changed since the last process, which did not shut down gracefully."""
    may_lack_writes: bool = False
    """The same, or the disk is a copy of a running broker's, and that has not been reported yet."""
    has_flushed_first: bool = False
    """The last process used this very directory, and acknowledged only flushed records."""

    # After the check.
    has_failed: bool = False
    """A disk error has taken the partition offline."""
    has_missed_purge: bool = False
    """The log may have records that the leader knew to be deleted or aborted (decision 58)."""
    has_damaged_batch: bool = False
    was_damaged: bool = False
    """The verdict at the check was DAMAGED, and the replica has neither led nor heard from a leader
    since."""


class Leadership(Enum):
    """Which replica leads a partition."""

    NONE = auto()
    THIS = auto()
    ANOTHER = auto()

    @classmethod
    def of(cls, leader_id: NodeId, me: NodeId) -> "Leadership":
        return cls.NONE if leader_id == NO_NODE else cls.THIS if leader_id == me else cls.ANOTHER


class ReplicaStatus(NamedTuple):
    """What the controllers believe about a replica and its partition."""

    leader: Leadership
    is_complete: bool
    """This replica is in the ISR, or is eligible."""
    is_another_complete: bool
    previously_active: tuple[NodeId, ...] = ()
    """The replicas whose brokers may have been active when the last process ended."""
    may_join: bool = False
    """The log failed in the current leader epoch, whose leader may be relying on its last fetch."""
    is_last_leader: bool = False
    """The partition has no leader, and this replica was the last one."""

    @classmethod
    def of(cls, partition: PartitionImage, me: NodeId) -> Self:
        complete_replicas = {*partition.isr, *partition.elr}
        return cls(
            Leadership.of(partition.leader, me),
            me in complete_replicas,
            bool(complete_replicas - {me}),
            is_last_leader=partition.last_known_leader == me,
        )


class LossReport(NamedTuple):
    """What to tell the controllers; see `isr.LossReports.report`."""

    perhaps: bool
    power_failure: tuple[NodeId, ...] | None


def judge(evidence: Evidence) -> LossVerdict:
    """The verdict on a replica, by rows 1 to 18 of the table above."""
    if evidence.is_checked:
        return _judge_after_check(evidence)
    verdict = _judge_at_check(evidence)
    if verdict is LossVerdict.LOST and evidence.has_lost_power:
        return LossVerdict.LOST_BY_POWER_FAILURE
    if verdict is LossVerdict.PERHAPS_LOST and evidence.has_lost_power and evidence.may_lack_writes:
        return LossVerdict.PERHAPS_LOST_BY_POWER_FAILURE
    return verdict


def _judge_at_check(evidence: Evidence) -> LossVerdict:
    """Rows 1 to 12, without regard to power failures."""
    state = evidence.state
    saved = evidence.saved or SavedLogState()
    if state in NOT_CREATED and evidence.is_loss_accepted:
        return LossVerdict.COMPLETE  # A report would keep the partition offline.
    if evidence.is_of_another_topic or state in (State.NO_SPACE_TO_OPEN, State.OPENING):
        return LossVerdict.PERHAPS_LOST
    if state in (State.UNREADABLE, State.UNIDENTIFIED) or saved.is_marked_lost:
        return LossVerdict.DAMAGED
    # A log with records may have lost only its checkpoint.
    has_no_trace = evidence.saved is None and evidence.end_offset == LOG_START
    if has_no_trace and evidence.is_disk_new and not evidence.is_loss_accepted:
        return LossVerdict.DAMAGED
    if evidence.end_offset < saved.high_watermark:
        return LossVerdict.DAMAGED if evidence.is_flushed_log_missing else LossVerdict.LOST
    may_lack_acknowledged = evidence.may_lack_writes and not evidence.has_flushed_first
    if state not in UNCHECKED or saved.is_marked_perhaps_lost or may_lack_acknowledged:
        return LossVerdict.PERHAPS_LOST
    return LossVerdict.COMPLETE


def _judge_after_check(evidence: Evidence) -> LossVerdict:
    """Rows 13 to 18."""
    if evidence.state in OFFLINE or evidence.has_failed:
        return LossVerdict.UNUSABLE
    if evidence.state is not State.IN_USE:
        return LossVerdict.PERHAPS_LOST
    if evidence.has_missed_purge:
        return LossVerdict.LOST
    if evidence.has_damaged_batch or evidence.was_damaged:
        return LossVerdict.DAMAGED
    return LossVerdict.COMPLETE


def report_for(evidence: Evidence, status: ReplicaStatus) -> LossReport | None:
    """Return what to report about a replica now, if anything, by the module's last table."""
    verdict = judge(evidence)
    if not _should_report(verdict, evidence, status):
        return None
    power_failure = status.previously_active if verdict in BY_POWER_FAILURE else None
    return LossReport(perhaps=verdict not in CERTAIN_LOSSES, power_failure=power_failure)


def _should_report(verdict: LossVerdict, evidence: Evidence, status: ReplicaStatus) -> bool:
    if verdict is LossVerdict.COMPLETE:
        return False
    if verdict in BY_POWER_FAILURE and status.is_last_leader:
        return True
    if verdict is LossVerdict.UNUSABLE:
        # Without a leader, it may be the last complete replica, and nothing waits for it.
        is_awaited = status.is_complete or status.may_join
        return status.leader is Leadership.THIS or (
            status.leader is Leadership.ANOTHER and is_awaited
        )
    if verdict in CERTAIN_LOSSES and not evidence.is_checked:
        is_unidentified = evidence.state is State.UNIDENTIFIED
        return status.is_complete or status.leader is Leadership.NONE or is_unidentified
    if verdict is LossVerdict.DAMAGED:
        # The last complete replica may have stopped when its report arrives.
        can_hand_over = status.leader is Leadership.THIS and status.is_another_complete
        return evidence.has_damaged_batch and (status.leader is Leadership.ANOTHER or can_hand_over)
    return status.is_complete


def is_end_needed(partition: PartitionImage, *, is_active: bool, has_lost_power: bool) -> bool:
    """Whether a broker should report where its log of a leaderless partition ends. During an
    ordinary cluster start it should not, because the reports would only slow the start down. So the
    broker has to ask again when it becomes active."""
    return is_active or has_lost_power or not (partition.isr or partition.elr)


def is_end_withheld(evidence: Evidence, *, is_awaited: bool) -> bool:
    """Whether a replica that an unclean recovery is waiting for should withhold its log end until
    its broker restarts. A failed log may be intact by then, whereas a report of a damaged end is
    never forgotten."""
    return is_awaited and evidence.has_failed and not evidence.has_damaged_batch


def is_end_damaged(evidence: Evidence) -> bool:
    """Whether a checked replica of a leaderless partition reports its log end as damaged. A log
    that could not be created for lack of resources is merely empty."""
    is_complete = judge(evidence) is LossVerdict.COMPLETE
    return not is_complete and evidence.state is not State.NO_SPACE_TO_CREATE
