"""Tells a broker whether the metadata include all assignments of replicas that it has seen. Pure.

Controllers that start from an older copy of their disks use offsets and epochs a second time. So
each leadership of a controller has a random id, and the metadata count its decisions that assign
replicas. A broker stores the latest count, and metadata that lack it prove no deletion.

Each record has all counts, not only the one that has grown. If the controllers go back while a
broker runs, its image would otherwise keep a count that they have lost, and hide the loss.
See docs/decisions/051-one-rule-for-deleting.md.
"""

from collections.abc import Iterable

from klamm.common.metadata.records import AssignmentCount, AssignmentCountsRecord

LEADERSHIPS_MAX = 32
"""The counts of earlier leaderships are dropped. One that assigns no replica has no count."""


def next_record(counts: Iterable[AssignmentCount], leadership_id: int) -> AssignmentCountsRecord:
    """The record that goes with the next decision of this leadership that assigns replicas."""
    decisions = dict(counts)
    decisions[leadership_id] = decisions.get(leadership_id, 0) + 1
    raised = tuple(AssignmentCount(*item) for item in decisions.items())
    return AssignmentCountsRecord(raised[-LEADERSHIPS_MAX:])


def includes(counts: Iterable[AssignmentCount], seen: AssignmentCount) -> bool:
    """Whether metadata with these counts have all assignments up to the one that was `seen`."""
    return dict(counts).get(seen.leadership_id, 0) >= seen.decisions
