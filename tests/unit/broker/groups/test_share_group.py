"""Share groups: members share partitions, and the coordinator keeps how far they have come."""

from dataclasses import replace
from typing import Any
from uuid import UUID

import pytest

from broker.coordination.result import CoordinatorResult
from broker.groups import group_records
from broker.groups.assignors import assign_shared
from broker.groups.group import Client, GroupContext, GroupLimits, GroupState
from broker.groups.share import ShareGroup, validate
from broker.groups.share_records import NO_START_OFFSET, SharePartitionStateValue
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.messages.share_group_heartbeat import (
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from klamm.protocol.messages.write_share_group_state import StateBatch
from tests.unit.broker.api.worlds import topics_image

A, B = (UUID(int=int.from_bytes(name)) for name in (b"a", b"b"))


class Coordinator:
    """A group and its records."""

    def __init__(self) -> None:
        self.group = ShareGroup("g")
        self.topics = topics_image(a=2, b=1)
        self.log: list[Any] = []
        self.now_ms = 0

    @property
    def now(self) -> GroupContext:
        return GroupContext(self.now_ms, topics=self.topics, limits=GroupLimits(share_size_max=3))

    def carry_out(self, decision: CoordinatorResult[Any]) -> Any:
        for record in decision.records:
            self.log.append(group_records.encode(record))
            self.group.replay(*record)
        return decision.response

    def heartbeat(self, member_id: str, epoch: int, *names: str) -> ShareGroupHeartbeatResponse:
        request = ShareGroupHeartbeatRequest(
            group_id="g",
            member_id=member_id,
            member_epoch=epoch,
            subscribed_topic_names=list(names) or None,
        )
        decision = self.group.share_heartbeat(request, Client("client", "/host"), self.now)
        response = self.carry_out(decision)
        assert isinstance(response, ShareGroupHeartbeatResponse)
        return response

    def move(self) -> None:
        """Another broker becomes the coordinator."""
        self.group = ShareGroup("g")
        for record in self.log:
            change: Any = group_records.read(record.key, record.value)
            self.group.replay(*change)
        self.group.resume(self.now)


def partitions(response: ShareGroupHeartbeatResponse) -> set[tuple[UUID, int]] | None:
    if response.assignment is None:
        return None
    rows = response.assignment.topic_partitions
    return {(row.topic_id, index) for row in rows for index in row.partitions}


def test_members_get_their_partitions_when_they_have_changed() -> None:
    coordinator = Coordinator()
    first = coordinator.heartbeat("one", 0, "a")
    assert partitions(first) == {(A, 0), (A, 1)}
    assert partitions(coordinator.heartbeat("one", first.member_epoch)) is None
    second = coordinator.heartbeat("two", 0, "a")
    after = coordinator.heartbeat("one", first.member_epoch)
    assert after.member_epoch == second.member_epoch
    assert (partitions(after) or set()) | (partitions(second) or set()) == {(A, 0), (A, 1)}
    coordinator.topics = topics_image(a=3, b=1)
    assert len(partitions(coordinator.heartbeat("two", second.member_epoch)) or ()) >= 1
    assert coordinator.group.epoch == second.member_epoch + 1


def test_a_group_survives_its_coordinator() -> None:
    coordinator = Coordinator()
    epoch = coordinator.heartbeat("one", 0, "a", "b").member_epoch
    value = SharePartitionStateValue(
        leader_epoch=4, start_offset=7, state_batches=[StateBatch(first_offset=9, last_offset=12)]
    )
    coordinator.carry_out(coordinator.group.write_deliveries((A, 0), value))
    coordinator.move()
    assert coordinator.group.deliveries[A, 0] == value
    assert partitions(coordinator.heartbeat("one", epoch)) is None


def test_members_leave_or_are_removed() -> None:
    coordinator = Coordinator()
    coordinator.heartbeat("one", 0, "a")
    coordinator.heartbeat("two", 0, "a")
    coordinator.heartbeat("one", -1)
    assert list(coordinator.group.members) == ["two"]
    coordinator.now_ms = coordinator.group.next_deadline_ms
    coordinator.carry_out(coordinator.group.on_timer(coordinator.now))
    assert coordinator.group.state is GroupState.EMPTY
    assert coordinator.group.deliveries, "the group continues there"


@pytest.mark.parametrize(
    ("member_id", "epoch", "code"),
    [
        ("unknown", 1, ErrorCode.UNKNOWN_MEMBER_ID),
        ("unknown", -1, ErrorCode.UNKNOWN_MEMBER_ID),
        ("m0", 99, ErrorCode.FENCED_MEMBER_EPOCH),
        ("fourth", 0, ErrorCode.GROUP_MAX_SIZE_REACHED),
    ],
)
def test_refused_heartbeats(member_id: str, epoch: int, code: ErrorCode) -> None:
    coordinator = Coordinator()
    for number in range(3):
        coordinator.heartbeat(f"m{number}", 0, "a")
    with pytest.raises(ApiError) as refused:
        coordinator.heartbeat(member_id, epoch, "a")
    assert refused.value.code is code


def test_a_first_heartbeat_names_topics() -> None:
    request = ShareGroupHeartbeatRequest(group_id="g", member_id="m")
    with pytest.raises(ApiError, match="SubscribedTopicNames must be set"):
        validate(request)


def test_new_partitions_of_a_known_topic_are_read_from_the_beginning() -> None:
    coordinator = Coordinator()
    epoch = coordinator.heartbeat("one", 0, "a").member_epoch
    coordinator.topics = topics_image(a=3)
    coordinator.heartbeat("one", epoch)
    starts = [value.start_offset for value in coordinator.group.deliveries.values()]
    assert starts == [NO_START_OFFSET, NO_START_OFFSET, 0]


def test_only_the_latest_leader_stores_deliveries() -> None:
    coordinator = Coordinator()
    coordinator.heartbeat("one", 0, "a")
    coordinator.carry_out(coordinator.group.read_deliveries((A, 0), 5))
    with pytest.raises(ApiError, match="FENCED_LEADER_EPOCH"):
        coordinator.group.write_deliveries((A, 0), SharePartitionStateValue(leader_epoch=4))
    with pytest.raises(ApiError, match="UNKNOWN_TOPIC_OR_PARTITION"):
        coordinator.group.read_deliveries((B, 0), 5)


def test_a_write_from_before_a_read_is_refused() -> None:
    """Otherwise, one that arrives late would undo others."""
    coordinator = Coordinator()
    coordinator.heartbeat("one", 0, "a")
    before, now = (
        coordinator.carry_out(coordinator.group.read_deliveries((A, 0), 5)) for _ in range(2)
    )
    coordinator.carry_out(coordinator.group.write_deliveries((A, 0), replace(now, start_offset=7)))
    with pytest.raises(ApiError, match="FENCED_STATE_EPOCH"):
        coordinator.group.write_deliveries((A, 0), before)


def test_what_leaders_know_is_void_when_offsets_are_altered() -> None:
    coordinator = Coordinator()
    coordinator.heartbeat("one", 0, "a")
    with pytest.raises(ApiError, match="NON_EMPTY_GROUP"):
        coordinator.group.alter_offsets({(A, 0): 3})
    coordinator.heartbeat("one", -1)
    coordinator.carry_out(coordinator.group.alter_offsets({(A, 0): 3}))
    assert coordinator.group.deliveries[A, 0].start_offset == 3
    with pytest.raises(ApiError, match="FENCED_STATE_EPOCH"):
        coordinator.group.write_deliveries((A, 0), SharePartitionStateValue(leader_epoch=4))


@pytest.mark.parametrize(("members", "count"), [(1, 3), (2, 3), (3, 2), (5, 2), (4, 4), (7, 1)])
def test_members_share_partitions_evenly(members: int, count: int) -> None:
    given = assign_shared({f"m{number}": frozenset({A}) for number in range(members)}, {A: count})
    sizes = sorted(map(len, given.values()))
    assert sizes[-1] - sizes[0] <= 1
    assert sizes[0] >= 1
    readers = [sum((A, index) in has for has in given.values()) for index in range(count)]
    assert len(set(readers)) == 1
