"""Groups in the classic protocol: the response to each request, and random histories with simulated
consumers."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

import pytest

from broker.coordination.result import CoordinatorResult, DelayedResponses
from broker.groups import classic
from broker.groups.classic import ClassicGroup
from broker.groups.group import Client, GroupContext, GroupLimits, GroupState
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NEVER_MS
from klamm.protocol.messages.join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from klamm.protocol.messages.sync_group import (
    SyncGroupRequest,
    SyncGroupRequestAssignment,
    SyncGroupResponse,
)

SESSION_MS = 10_000
REBALANCE_MS = 30_000
PARTITIONS = 6


def join_request(member_id: str = "", **more: Any) -> JoinGroupRequest:
    fields: dict[str, Any] = {
        "group_id": "g",
        "session_timeout_ms": SESSION_MS,
        "rebalance_timeout_ms": REBALANCE_MS,
        "protocol_type": "consumer",
        "protocols": [JoinGroupRequestProtocol(name="range", metadata=b"topics")],
    }
    return JoinGroupRequest(member_id=member_id, **{**fields, **more})


class RequestedGroup:
    """A group, and the responses to its requests."""

    def __init__(self, **limits: int) -> None:
        self.group = ClassicGroup("g")
        self.limits = GroupLimits(**{"initial_delay_ms": 0, **limits})
        self.now_ms = 1_000
        self.told: dict[str, Any] = {}
        self._ids = 0

    @property
    def now(self) -> GroupContext:
        return GroupContext(self.now_ms, limits=self.limits)

    def join(self, name: str, member_id: str = "", version: int = 3, **more: Any) -> None:
        self._ids += 1
        try:
            decision = self.group.join(
                join_request(member_id, **more),
                Client("c", "/h"),
                name,
                self.now,
                new_id=f"id-{self._ids}",
                version=version,
            )
        except ApiError as error:
            self.told[name] = classic.join_error_response(error.code, member_id)
        else:
            self.carry_out(decision)
            if decision.response is not None:
                self.told[name] = decision.response

    def sync(self, name: str, member_id: str, **assigned: bytes) -> None:
        assignments = [
            SyncGroupRequestAssignment(member_id=member_id.replace("_", "-"), assignment=data)
            for member_id, data in assigned.items()
        ]
        request = SyncGroupRequest(
            group_id="g",
            generation_id=self.group.generation,
            member_id=member_id,
            assignments=assignments,
        )
        self.carry_out(self.group.sync(request, name, self.now))

    def pass_time(self, ms: int) -> None:
        end_ms = self.now_ms + ms
        while self.group.next_deadline_ms <= end_ms:
            self.now_ms = max(self.now_ms, self.group.next_deadline_ms)
            self.carry_out(self.group.on_timer(self.now))
        self.now_ms = end_ms

    def carry_out(self, decision: CoordinatorResult[Any]) -> None:
        for record in decision.records:
            self.group.replay(*record)
        for name, answer in (
            *decision.delayed_responses,
            *self.group.on_written(ErrorCode.NONE, self.now),
        ):
            assert name not in self.told, f"{name} got two responses"
            self.told[name] = answer


def two_members(**limits: int) -> RequestedGroup:
    """Both members have their assignments, and id-1 leads."""
    it = RequestedGroup(**limits)
    it.join("a")
    it.join("b")
    it.join("a again", "id-1")
    it.sync("sync b", "id-2")
    assert "sync b" not in it.told
    it.sync("sync a", "id-1", id_1=b"one", id_2=b"two")
    assert (it.told["sync a"].assignment, it.told["sync b"].assignment) == (b"one", b"two")
    return it


def test_two_members_share_the_partitions() -> None:
    it = two_members()
    assert it.group.state is GroupState.STABLE
    leader = it.told["a again"]
    follower = it.told["b"]
    assert (leader.generation_id, follower.generation_id) == (2, 2)
    assert (leader.leader, follower.leader) == ("id-1", "id-1")
    assert ([member.member_id for member in leader.members], follower.members) == (
        ["id-1", "id-2"],
        [],
    )


def test_a_member_without_heartbeats_is_removed() -> None:
    it = two_members()
    it.pass_time(SESSION_MS - 1)
    it.group.heartbeat("id-1", None, 2, it.now)
    it.pass_time(2)
    assert list(it.group.members) == ["id-1"]
    with pytest.raises(ApiError, match="REBALANCE_IN_PROGRESS"):
        it.group.heartbeat("id-1", None, 2, it.now)
    it.join("alone", "id-1")
    assert it.told["alone"].generation_id == 3


def test_a_member_that_does_not_rejoin_in_time_is_removed() -> None:
    it = two_members()
    it.join("c", rebalance_timeout_ms=2_000, session_timeout_ms=SESSION_MS)
    for _ in range(4):
        it.pass_time(REBALANCE_MS // 4 - 1)
        for member in ("id-1", "id-2"):
            with pytest.raises(ApiError, match="REBALANCE_IN_PROGRESS"):
                it.group.heartbeat(member, None, 2, it.now)
    assert "c" not in it.told
    it.pass_time(4)
    assert (it.told["c"].leader, list(it.group.members)) == ("id-4", ["id-4"])


def test_a_new_member_must_join_again_with_its_id() -> None:
    it = RequestedGroup()
    it.join("first", version=4)
    answer = it.told["first"]
    assert (answer.error_code, answer.member_id) == (ErrorCode.MEMBER_ID_REQUIRED, "id-1")
    it.join("second", "id-1", version=4)
    assert it.told["second"].generation_id == 1
    it.join("stranger", "nobody", version=4)
    assert it.told["stranger"].error_code == ErrorCode.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize("version", [5, 9])
def test_a_restarted_static_member_causes_no_rebalance(version: int) -> None:
    it = RequestedGroup()
    it.join("a", group_instance_id="i", version=version)
    it.sync("sync", "id-1", id_1=b"one")
    it.join("restarted", group_instance_id="i", version=version)
    answer = it.told["restarted"]
    assert (answer.generation_id, answer.member_id) == (1, "id-2")
    skips = version >= 9
    assert (answer.skip_assignment, len(answer.members)) == (skips, int(skips))
    assert answer.leader == ("id-2" if skips else "id-1")
    with pytest.raises(ApiError, match="FENCED_INSTANCE_ID"):
        it.group.heartbeat("id-1", "i", 1, it.now)
    it.sync("again", "id-2")
    assert it.told["again"].assignment == b"one"


def test_which_members_may_commit_offsets() -> None:
    it = two_members()
    it.group.check_commit("id-2", None, 2, it.now)
    for member, generation, code in (
        ("id-2", 1, ErrorCode.ILLEGAL_GENERATION),
        ("nobody", 2, ErrorCode.UNKNOWN_MEMBER_ID),
        ("", -1, ErrorCode.UNKNOWN_MEMBER_ID),
    ):
        with pytest.raises(ApiError) as refused:
            it.group.check_commit(member, None, generation, it.now)
        assert refused.value.code is code
    it.join("c")
    it.group.check_commit("id-2", None, 2, it.now)  # A member may commit while others join.
    it.join("a 3", "id-1")
    it.join("b 3", "id-2")
    with pytest.raises(ApiError, match="REBALANCE_IN_PROGRESS"):
        it.group.check_commit("id-2", None, 3, it.now)


def test_members_without_a_common_protocol_are_refused() -> None:
    it = two_members()
    other = [JoinGroupRequestProtocol(name="sticky", metadata=b"")]
    it.join("c", protocols=other)
    it.join("d", protocol_type="connect")
    it.join("e", protocols=[])
    codes = {it.told[name].error_code for name in "cde"}
    assert codes == {ErrorCode.INCONSISTENT_GROUP_PROTOCOL}
    assert it.group.state is GroupState.STABLE


def test_the_first_rebalance_waits_for_more_members() -> None:
    it = RequestedGroup(initial_delay_ms=3_000)
    it.join("a")
    it.pass_time(2_000)
    it.join("b")
    it.pass_time(1_500)
    assert it.told == {}
    it.pass_time(3_000)
    assert (it.told["a"].generation_id, len(it.told["a"].members)) == (1, 2)


def test_the_size_of_a_group_is_limited() -> None:
    it = RequestedGroup(size_max=1)
    it.join("a")
    it.join("b")
    assert it.told["b"].error_code == ErrorCode.GROUP_MAX_SIZE_REACHED


def test_a_group_is_empty_when_the_last_member_leaves() -> None:
    it = two_members()
    it.carry_out(it.group.leave("id-2", None, it.now))
    it.carry_out(it.group.leave("id-1", None, it.now))
    assert (it.group.state, it.group.members) == (GroupState.EMPTY, {})
    it.group.check_commit("", None, -1, it.now)


# ── Consumers, with random events ──


@dataclass
class Consumer:
    name: str
    instance_id: str | None = None
    member_id: str = ""
    generation: int = 0
    owned: frozenset[int] = frozenset()
    waits: int | None = None
    """The number of the request that has no response yet."""
    alive: bool = True


class ClassicHistory:
    """Consumers that behave like real clients, and a coordinator whose writes may fail."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.group = ClassicGroup("g")
        self.now_ms = 0
        self.consumers: list[Consumer] = []
        self.answers: list[tuple[int, Any]] = []
        self.is_committed = True
        self.requests = 0
        self.out: dict[int, Consumer] = {}
        self.owners: dict[tuple[int, int], str] = {}
        """The owner of each partition in each generation."""

    @property
    def now(self) -> GroupContext:
        return GroupContext(self.now_ms, limits=GroupLimits(initial_delay_ms=100))

    def carry_out(self, decision: CoordinatorResult[Any]) -> None:
        """Write the records of a decision, and replay them."""
        self.answers += decision.delayed_responses
        for record in decision.records:
            self.group.replay(*record)
            self.is_committed = False
        if self.is_committed:
            self.on_written()

    def on_written(self, code: ErrorCode = ErrorCode.NONE) -> None:
        self.is_committed = True
        self.answers += self.group.on_written(code, self.now)

    def ticket(self, consumer: Consumer) -> int:
        self.requests += 1
        consumer.waits = self.requests
        self.out[self.requests] = consumer
        return self.requests

    def join(self, consumer: Consumer) -> None:
        consumer.owned = frozenset()
        request = join_request(consumer.member_id, group_instance_id=consumer.instance_id)
        client = Client(consumer.name, "/h")
        ticket = self.ticket(consumer)
        new_id = f"{consumer.name}-{ticket}"
        try:
            decision = self.group.join(request, client, ticket, self.now, new_id=new_id, version=9)
            self.carry_out(decision)
            if decision.response is not None:
                self.answers.append((ticket, decision.response))
        except ApiError as error:
            self.answers.append((ticket, JoinGroupResponse(error_code=error.code)))

    def on_answer(self, number: int, answer: JoinGroupResponse | SyncGroupResponse) -> None:
        consumer = self.out.pop(number)
        if not consumer.alive or consumer.waits != number:
            return
        consumer.waits = None
        code = answer.error_code
        if code == ErrorCode.MEMBER_ID_REQUIRED and isinstance(answer, JoinGroupResponse):
            consumer.member_id = answer.member_id
        elif code in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID):
            consumer.member_id = ""
        if code != ErrorCode.NONE:
            self.join(consumer)
        elif isinstance(answer, JoinGroupResponse):
            self.sync(consumer, answer)
        else:
            consumer.owned = frozenset(answer.assignment)
            for partition in consumer.owned:
                owner = self.owners.setdefault((consumer.generation, partition), consumer.name)
                assert owner == consumer.name, (
                    f"{partition} has two owners in {consumer.generation}"
                )

    def sync(self, consumer: Consumer, joined: JoinGroupResponse) -> None:
        consumer.member_id = joined.member_id
        consumer.generation = joined.generation_id
        members = [member.member_id for member in joined.members]
        leads = joined.leader == joined.member_id and not joined.skip_assignment
        assignments = [
            SyncGroupRequestAssignment(
                member_id=member_id, assignment=bytes(range(at, PARTITIONS, len(members)))
            )
            for at, member_id in enumerate(members if leads else ())
        ]
        request = SyncGroupRequest(
            group_id="g",
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            group_instance_id=consumer.instance_id,
            assignments=assignments,
        )
        ticket = self.ticket(consumer)
        try:
            self.carry_out(self.group.sync(request, ticket, self.now))
        except ApiError as error:
            self.answers.append((ticket, SyncGroupResponse(error_code=error.code)))

    def happen(self) -> None:
        alive = [consumer for consumer in self.consumers if consumer.alive]
        match self.random.randrange(10):
            case 0 if len(alive) < 5:
                name = f"c{len(self.consumers)}"
                instance = f"i{name}" if self.random.random() < 0.3 else None
                self.consumers.append(Consumer(name, instance))
                self.join(self.consumers[-1])
            case 1 if alive:
                self.random.choice(alive).alive = False
            case 2 if alive:
                self.restart(self.random.choice(alive))
            case 3 if alive:
                self.leave(self.random.choice(alive))
            case 4 if not self.is_committed:
                self.on_written(ErrorCode.COORDINATOR_NOT_AVAILABLE)
            case _:
                self.live(self.random.randrange(1, 4_000))

    def restart(self, consumer: Consumer) -> None:
        consumer.member_id = ""
        consumer.waits = None
        self.join(consumer)

    def leave(self, consumer: Consumer) -> None:
        consumer.alive = False
        try:
            decision = self.group.leave(consumer.member_id, consumer.instance_id, self.now)
            self.carry_out(decision)
        except ApiError:
            pass  # It was in no group yet.

    def live(self, ms: int) -> None:
        """Time passes: timers expire, and members send heartbeats."""
        self.now_ms += ms
        if self.group.next_deadline_ms <= self.now_ms:
            self.carry_out(self.group.on_timer(self.now))
        if not self.is_committed:
            self.on_written()
        for consumer in self.consumers:
            if consumer.alive and consumer.waits is None:
                try:
                    self.group.heartbeat(
                        consumer.member_id, consumer.instance_id, consumer.generation, self.now
                    )
                except ApiError as error:
                    if error.code is not ErrorCode.REBALANCE_IN_PROGRESS:
                        consumer.member_id = ""
                    self.join(consumer)

    def settle(self) -> None:
        while self.answers:
            number, answer = self.answers.pop(self.random.randrange(len(self.answers)))
            assert number in self.out, "a request got two responses"
            self.on_answer(number, answer)


def run(seed: int) -> None:
    world = ClassicHistory(seed)
    for _ in range(150):
        world.happen()
        world.settle()
    for _ in range(100):
        world.live(1_000)
        world.settle()
    alive = [consumer for consumer in world.consumers if consumer.alive]
    assert {consumer.generation for consumer in alive} <= {world.group.generation}, (
        "not all consumers are in the latest generation"
    )
    owned = sorted(partition for consumer in alive for partition in consumer.owned)
    assert owned == (list(range(PARTITIONS)) if alive else []), "each partition must have one owner"
    assert world.group.state is (GroupState.STABLE if alive else GroupState.EMPTY)
    assert not world.out, "a request never got a response"


def run_all(seeds: range) -> None:
    for seed in seeds:
        run(seed)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 200, 50))
def test_all_consumers_get_consistent_assignments_in_random_histories(first: int) -> None:
    run_all(range(first, first + 50))


def _waits_for_ever(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: a member that waits for an assignment gets no response if there is none."""
    patch.setattr(ClassicGroup, "_fail_sync", lambda self, member, error: None)


def _told_too_early(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: members get their last assignment before there is a new one."""
    on_written = ClassicGroup.on_written

    def early(self: ClassicGroup, code: ErrorCode, now: GroupContext) -> DelayedResponses:
        state = self.state
        self.state = GroupState.STABLE
        answers = on_written(self, code, now)
        self.state = state
        return answers

    patch.setattr(ClassicGroup, "on_written", early)


def _no_deadline(patch: pytest.MonkeyPatch) -> None:
    """A planted bug: the group waits for members that have ended."""
    patch.setattr(classic, "_deadline_ms", lambda member: NEVER_MS)


@pytest.mark.parametrize("plant", [_waits_for_ever, _told_too_early, _no_deadline])
def test_planted_bugs_are_found(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises((AssertionError, ApiError, KeyError)):
        run_all(range(100))


def test_a_static_member_returns_to_a_full_group() -> None:
    it = RequestedGroup(size_max=1)
    it.join("a", group_instance_id="a")
    it.join("a restarted", group_instance_id="a")
    it.join("b", group_instance_id="b")
    assert it.told["a restarted"].error_code == ErrorCode.NONE
    assert it.told["b"].error_code == ErrorCode.GROUP_MAX_SIZE_REACHED
