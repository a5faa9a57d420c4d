"""Tells a broker whether the metadata include all assignments of replicas that it has seen. Pure.

Controllers that start from an older copy of their disks use offsets and epochs a second time. So
each leadership of a controller has a random id, and the metadata count its decisions that assign
replicas. A broker stores the latest count, and metadata that lack it prove no deletion.

The counts are a config of the metadata log's own topic, for the reason given in `incarnation`.
See docs/decisions/051-one-rule-for-deleting.md.
"""

from typing import NamedTuple

from klamm.common.metadata.image import MetadataImage
from klamm.common.metadata.records import ConfigRecord, ResourceType
from klamm.common.metadata.topic_names import METADATA_TOPIC

RESOURCE = (ResourceType.TOPIC, METADATA_TOPIC)
KEY = "assignment.counts"

LEADERSHIPS_MAX = 32
"""The counts of earlier leaderships are dropped. One that assigns no replica has no count."""


class Count(NamedTuple):
    leadership_id: str
    decisions: int

    def __str__(self) -> str:
        return f"{self.leadership_id}.{self.decisions}"


def parse(text: str) -> Count:
    """The reverse of `str`.

    Raises:
        ValueError: The text is not a count.
    """
    leadership_id, _, decisions = text.partition(".")
    return Count(leadership_id, int(decisions))


def of_image(image: MetadataImage) -> list[Count]:
    """The counts, from the earliest leadership to the latest."""
    return [parse(text) for text in image.config(*RESOURCE).get(KEY, "").split()]


def next_record(image: MetadataImage, leadership_id: str) -> ConfigRecord:
    """The record that goes with the next decision of this leadership that assigns replicas."""
    decisions = dict(of_image(image))
    decisions[leadership_id] = decisions.get(leadership_id, 0) + 1
    counts = [str(Count(*item)) for item in decisions.items()]
    return ConfigRecord(*RESOURCE, KEY, " ".join(counts[-LEADERSHIPS_MAX:]))


def includes(counts: list[Count], seen: Count) -> bool:
    """Whether metadata with these counts have all assignments up to the one that was `seen`."""
    return dict(counts).get(seen.leadership_id, 0) >= seen.decisions
