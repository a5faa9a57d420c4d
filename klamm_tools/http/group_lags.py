"""Reads the console's table of groups, and decides for it and for REST what is unknown."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.ids import NO_NODE
from klamm_tools.admin_client import groups, share_groups
from klamm_tools.admin_client.kafka_client import KafkaClient

GROUPS_MAX = 50
"""The most groups of each kind that the console shows."""

OFFSETS_TOPIC = "__consumer_offsets"


class Table(NamedTuple):
    rows: list[dict[str, Any]]
    """Each group's name (`group`), its REST collection (`kind`), its `state`, the number of
    `members`, and its `lag` in records. An unknown number is None."""
    omitted_count: int = 0
    """How many groups have no row because of GROUPS_MAX."""


async def read(client: KafkaClient) -> Table:
    """Read the consumer groups and the share groups, each in name order.

    Raises:
        UnreachableError: No broker responds, or the list would be incomplete.
    """
    if not await can_list_all(client):
        raise UnreachableError("some groups have no coordinator")
    rows = []
    omitted_count = 0
    for kind, listing, describe in (
        ("consumer-groups", await groups.list_groups(client), _consumer_group),
        ("share-groups", await share_groups.list_groups(client), _share_group),
    ):
        omitted_count += len(listing[GROUPS_MAX:])
        for listed in listing[:GROUPS_MAX]:
            state = groups.snake_case(listed.group_state)
            row: dict[str, Any] = {"group": listed.group_id, "kind": kind, "state": state}
            try:
                group, lag = await describe(client, listed.group_id)
                rows.append(row | {"members": len(group.members), "lag": lag})
            except ApiError as error:
                if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:  # It was deleted just now.
                    rows.append(row | {"members": None, "lag": None})
    return Table(rows, omitted_count)


async def can_list_all(client: KafkaClient) -> bool:
    """Whether every group has a coordinator. Each broker lists only the groups that it coordinates,
    so nobody reports the missing ones."""
    (offsets,) = (await client.metadata([OFFSETS_TOPIC])).topics
    return all(partition.leader_id != NO_NODE for partition in offsets.partitions)


def lag_of(position: groups.Position) -> int | None:
    """The records that a group has left to read in a partition; None if no leader has told."""
    return None if position.start is None or position.end is None else position.unread


def total(lags: Iterable[int | None]) -> int | None:
    """The sum of some lags, which is unknown if one of them is."""
    lags = list(lags)
    return None if None in lags else sum(filter(None, lags))


async def _consumer_group(client: KafkaClient, name: str) -> tuple[groups.Group, int | None]:
    group, positions = await groups.progress(client, name, waits=False)
    return group, total(map(lag_of, positions))


async def _share_group(client: KafkaClient, name: str) -> tuple[groups.Group, int | None]:
    group = await share_groups.describe(client, name)
    starts = await share_groups.offsets(client, name)
    return group, total(start.lag for start in starts.values() if start is not None)
