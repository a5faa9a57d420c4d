"""The console's table of groups accounts for each group exactly once."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from klamm.protocol.messages.list_groups import ListedGroup, ListGroupsResponse
from klamm_tools.admin_client import groups
from klamm_tools.http import group_lags


def brokers_listing(*names_by_broker: list[str]) -> AsyncMock:
    """Return a client whose brokers each claim to coordinate the given groups."""
    client = AsyncMock()
    client.metadata.return_value.topics = [SimpleNamespace(partitions=[])]
    client.send_to_all.return_value = {
        broker_id: ListGroupsResponse(groups=[ListedGroup(group_id=name) for name in names])
        for broker_id, names in enumerate(names_by_broker)
    }
    return client


async def test_a_group_that_its_former_coordinator_still_claims_is_listed_once() -> None:
    listed = await groups.list_groups(brokers_listing(["billing"], ["audit", "billing"]))
    assert [group.group_id for group in listed] == ["audit", "billing"]


async def test_groups_beyond_the_limit_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    empty_group = SimpleNamespace(members=[])
    monkeypatch.setattr(groups, "progress", AsyncMock(return_value=(empty_group, [])))
    names = [f"group-{number}" for number in range(group_lags.GROUPS_MAX + 3)]
    table = await group_lags.read(brokers_listing(names))
    assert (len(table.rows), table.omitted_count) == (group_lags.GROUPS_MAX, 3)
