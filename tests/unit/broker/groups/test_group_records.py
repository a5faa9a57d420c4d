"""The records of `__consumer_offsets`: which versions are read, and what encoding retains."""

import tracemalloc
from uuid import UUID

import pytest

from broker.groups.group import GroupKey
from broker.groups.group_records import (
    CLASSIC_GROUP,
    NO_EXPIRY,
    Change,
    ClassicGroupValue,
    ClassicMemberValue,
    CommittedOffset,
    CorruptGroupRecordError,
    OffsetKey,
    TopicIdentity,
    encode,
    read,
)
from klamm.common.ids import Offset, TopicId

KEY = OffsetKey("billing", "orders", 0)
TOPIC = TopicIdentity(TopicId(UUID(int=7)), Offset(9))
OFFSET = (KEY, CommittedOffset(5, 2, "note", 100, TOPIC, NO_EXPIRY))
EXPIRING_OFFSET = (KEY, CommittedOffset(5, -1, "note", 100, TOPIC, 200))
GROUP = (
    GroupKey(CLASSIC_GROUP, "billing", ""),
    ClassicGroupValue(members=[ClassicMemberValue(member_id="m", group_instance_id="static")]),
)


@pytest.mark.parametrize(("change", "version"), [(OFFSET, 3), (EXPIRING_OFFSET, 1), (GROUP, 3)])
def test_written_versions_are_read(change: Change, version: int) -> None:
    record = encode(change)
    assert record.value is not None
    assert int.from_bytes(record.value[:2]) == version
    assert read(record.key, record.value, record.headers) == change


@pytest.mark.parametrize("change", [OFFSET, GROUP])
@pytest.mark.parametrize("version", [0, 2, 4])
def test_a_value_with_another_version_is_rejected(change: Change, version: int) -> None:
    record = encode(change)
    assert record.value is not None
    with pytest.raises(CorruptGroupRecordError, match=f"version {version}"):
        read(record.key, version.to_bytes(2) + record.value[2:], record.headers)


def test_commits_retain_little_memory_while_the_metadata_keeps_changing() -> None:
    topic_id = TopicId(UUID(int=7))
    tracemalloc.start()
    try:
        for metadata_offset in range(10_000):
            topic = TopicIdentity(topic_id, Offset(metadata_offset))
            encode((KEY, CommittedOffset(5, leader_epoch=0, metadata="", commit_ms=0, topic=topic)))
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert retained_bytes < 1_000_000
