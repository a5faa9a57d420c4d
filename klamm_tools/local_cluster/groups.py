"""Describes and configures consumer groups and share groups, bypassing any injected faults."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple, Self

from klamm.common.errors import CommandError, NoMajorityError, UnreachableError
from klamm.faults.fault import OBSERVER
from klamm_tools.admin_client import configs, groups
from klamm_tools.admin_client.kafka_client import CoordinatorType, KafkaClient
from klamm_tools.local_cluster import majority
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness, Result

WITHOUT_MAJORITY_S = 4.0
"""The timeout for brokers while the quorum has no majority, and so cannot replace a broker."""


@dataclass(frozen=True, slots=True)
class Group:
    """A consumer group."""

    state: str
    """stable, empty, preparing_rebalancing, completing_rebalancing, assigning or reconciling."""
    members: int
    """The number of members."""
    lag: int
    """The number of records that the group has left to read, excluding deleted ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedRecord:
    """A record that was delivered to a share group, and is not finished."""

    topic: str
    partition: int
    offset: int
    state: str
    """acquired, available or archiving."""
    deliveries: int
    """How often the record was delivered."""
    client_id: str = ""
    """The client id of the member that holds the record; empty if no member does."""


async def group(harness: Harness, name: str) -> Group:
    """The consumer group with this id. The result has the group's `state` ("stable", "empty",
    "preparing_rebalancing", …), its number of `members`, and its `lag`: the number of records after
    its committed offsets. In a partition without a committed offset, all records count.

    While the members of a classic group are joining, and in a group that has neither members nor
    offsets, brokers do not say which topics the group reads. In that case all topics count, so that
    `lag` never reaches 0 too early.

    Raises:
        ApiError: The group does not exist (GROUP_ID_NOT_FOUND).
    """
    described, lag = await observe(harness, lambda client: groups.backlog(client, name))
    current = Group(groups.snake_case(described.state), len(described.members), lag)
    harness.groups[name] = (
        f"group {name}: {current.state}, {current.members} members, lag {current.lag}"
    )
    return current


class GroupCondition(NamedTuple):
    """What to wait for in a consumer group. Fields that are None are ignored."""

    members: int | None = None
    lag_max: int | None = None
    state: str | None = None
    """With `members`, the default is a state in which each member has its partitions."""

    @classmethod
    def of(cls, members: int | None, lag_max: int | None) -> Self:
        """The condition for the arguments of `wait_for_group`."""
        return cls(members, 0 if members is None and lag_max is None else lag_max)

    def is_met_by(self, current: Group) -> bool:
        if (
            self.state is None
            and self.members is not None
            and current.state not in ("stable", "empty")
        ):
            return False
        return (
            self.state in (None, current.state)
            and self.members in (None, current.members)
            and (self.lag_max is None or current.lag <= self.lag_max)
        )

    def __str__(self) -> str:
        items = self._asdict().items()
        return ", ".join(f"{name}={value}" for name, value in items if value is not None)


async def rebalance(harness: Harness, group: str) -> None:
    """Take all partitions away from the members of a consumer group, and give them back, as when a
    consumer joins and leaves. The members learn of it with their next heartbeat.

    Raises:
        CommandError: The group has no members.
    """
    await _revoke_partitions(harness, group, expels=False)
    harness.note(f"group {group} rebalanced")


async def expel(harness: Harness, group: str) -> None:
    """Remove all members from a consumer group, as if their sessions had timed out. Their commits
    are rejected until they rejoin.

    Raises:
        CommandError: The group has no members.
    """
    await _revoke_partitions(harness, group, expels=True)
    harness.note(f"members of group {group} expelled")


async def _revoke_partitions(harness: Harness, group: str, *, expels: bool) -> None:
    if not group or not await harness.local.faults.rebalance(group, expels=expels):
        raise CommandError(f"Consumer group {group!r} does not exist or has no members.")


async def coordinator(harness: Harness, group: str) -> str:
    """The name of the broker that coordinates a consumer group. The group need not exist."""
    response = await observe(
        harness, lambda client: client.coordinator(CoordinatorType.GROUP, group)
    )
    return f"broker-{response.broker_id}"


async def configure_group(harness: Harness, /, name: str, **config: str | int) -> None:
    """Set configs of a consumer group or share group. The group need not exist.

    Args:
        name: The group's id.
        config: The group's configuration keys, with `_` for `.`: `share_delivery_count_limit=2`.

    Raises:
        ApiError: The brokers reject a key or a value.
    """
    changes = [
        configs.Change(key.replace("_", "."), configs.Operation.SET, str(value))
        for key, value in config.items()
    ]
    resource = configs.Resource(configs.ResourceType.GROUP, name)
    await majority.check(harness)
    await observe(harness, lambda client: configs.alter(client, resource, changes))


async def share_group(harness: Harness, name: str) -> list[SharedRecord]:
    """The in-flight records of the share group with this id: those that have been delivered, but
    not yet accepted or archived. They are ordered by topic, partition and offset.

    A `SharedRecord` has `topic`, `partition`, `offset`, `state`, the number of `deliveries`, and
    the `client_id` of the member that holds the record. The `state` is "acquired" by a member,
    "available" for another delivery, or "archiving" while the record is written to the dead-letter
    topic.
    """
    unfinished = [
        SharedRecord(
            topic=records.topic,
            partition=records.partition,
            offset=offset,
            state=records.state,
            deliveries=records.deliveries,
            client_id=records.client_id,
        )
        for records in await harness.local.faults.in_flight_records(name)
        for offset in range(records.first, records.last + 1)
    ]
    return sorted(unfinished, key=lambda record: (record.topic, record.partition, record.offset))


async def observe(harness: Harness, work: Callable[[KafkaClient], Awaitable[Result]]) -> Result:
    """Run `work` with a broker client whose requests are immune to faults."""
    servers = harness.local.bootstrap_servers
    no_majority_reason = majority.why_no_majority(harness)
    timeout_s = WITHOUT_MAJORITY_S + harness.extra_wait_s if no_majority_reason else TIMEOUT_S
    try:
        return await KafkaClient.call(
            servers, timeout_s, harness.security, work, client_id=OBSERVER
        )
    except UnreachableError as error:
        if no_majority_reason:
            why = (
                "a coordinator or leader is missing, and none can be elected, because "
                f"{no_majority_reason}"
            )
            raise NoMajorityError(why) from error
        raise
