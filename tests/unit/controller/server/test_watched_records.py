"""WatchPartitions skips most kinds of records unread, so its list of the others must be whole."""

import random

from controller.server.partition_watch import _TOPIC_RECORDS
from klamm.metadata.codec import to_proto
from klamm.metadata.image import EMPTY
from tests.unit.klamm.metadata.histories import history


def test_every_kind_of_record_that_changes_topics_is_watched() -> None:
    rng = random.Random(0)
    image = EMPTY
    changing_topics = set()
    for _ in range(500):
        (record,), next_image = history(rng, 1, image)
        if next_image.topics.by_id != image.topics.by_id:
            changing_topics.add(to_proto(record).WhichOneof("record"))
        image = next_image

    assert changing_topics == set(_TOPIC_RECORDS)
