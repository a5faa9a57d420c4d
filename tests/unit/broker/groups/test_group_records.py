"""Encoding the records of `__consumer_offsets` does not accumulate memory."""

import tracemalloc
from uuid import UUID

from broker.groups.group_records import CommittedOffset, OffsetKey, TopicIdentity, encode
from klamm.common.ids import Offset, TopicId


def test_commits_retain_little_memory_while_the_metadata_keeps_changing() -> None:
    key = OffsetKey("billing", "orders", 0)
    topic_id = TopicId(UUID(int=7))
    tracemalloc.start()
    try:
        for metadata_offset in range(10_000):
            topic = TopicIdentity(topic_id, Offset(metadata_offset))
            encode((key, CommittedOffset(5, leader_epoch=0, metadata="", commit_ms=0, topic=topic)))
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert retained_bytes < 1_000_000
