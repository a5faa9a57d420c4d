"""Lets a broker check that the metadata includes every replica assignment that it has seen.

Controllers that restart from an older copy of their disks reuse offsets and epochs, so those cannot
reveal the rollback. Instead, each controller leadership gets a random id, and the metadata counts
how many times that leadership assigned replicas. A broker saves the latest count. If later metadata
lacks that count, the broker does not treat a missing partition as deleted.

Every record contains all of the counts, not just the one that increased. Otherwise, if the
controllers were rolled back while a broker was running, the broker's image would keep a count that
the controllers had lost, and would hide the rollback. See
docs/decisions/051-one-rule-for-deleting.md.
"""

from collections.abc import Iterable

from klamm.metadata.records import AssignmentCount, AssignmentCountsRecord

LEADERSHIPS_MAX = 32
"""Counts for older leaderships are dropped. A leadership that assigns no replicas has no count."""


def next_record(counts: Iterable[AssignmentCount], leadership_id: int) -> AssignmentCountsRecord:
    """The record that accompanies this leadership's next decision to assign replicas."""
    decisions = dict(counts)
    decisions[leadership_id] = decisions.get(leadership_id, 0) + 1
    raised = tuple(AssignmentCount(*item) for item in decisions.items())
    return AssignmentCountsRecord(raised[-LEADERSHIPS_MAX:])


def includes(counts: Iterable[AssignmentCount], seen: AssignmentCount) -> bool:
    """Whether metadata with these counts includes every assignment up to the one that was
    `seen`."""
    return dict(counts).get(seen.leadership_id, 0) >= seen.decisions
