"""A list of the HTTP APIs says when it is not the whole."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
from fastapi import FastAPI

from klamm.common.ids import NO_NODE
from klamm_tools.admin_client import groups
from klamm_tools.admin_client.history.entries import Entry
from klamm_tools.admin_client.history.state import History
from klamm_tools.admin_client.history.wording import Wording
from klamm_tools.http import history_api
from klamm_tools.http.rest.cluster import Cluster
from klamm_tools.http.rest.groups import list_groups
from klamm_tools.http.rest.share_groups import list_share_groups
from tests.unit.klamm_tools.admin_client.events import altered, log


@pytest.mark.parametrize(("leader_id", "is_complete"), [(1, True), (NO_NODE, False)])
async def test_groups_may_be_missing_while_some_have_no_coordinator(
    monkeypatch: pytest.MonkeyPatch, leader_id: int, is_complete: bool
) -> None:
    monkeypatch.setattr(groups, "list_groups", AsyncMock(return_value=[]))
    client = AsyncMock()
    partitions = [SimpleNamespace(leader_id=2), SimpleNamespace(leader_id=leader_id)]
    client.metadata.return_value.topics = [SimpleNamespace(partitions=partitions)]
    for route in (list_groups, list_share_groups):
        assert (await route(Cluster(client, Mock(), "")))["is_complete"] is is_complete


async def test_omitted_events_are_counted_and_unknown_ones_are_not_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def read(*_: object) -> AsyncIterator[Entry]:
        for decision in History().decisions(log(*(altered(topic, 0) for topic in "abcde"))):
            yield decision

    reader = Mock(read=read, read_folded=read)
    monkeypatch.setattr(history_api, "open_history", lambda *_: (reader, Wording()))
    monkeypatch.setattr(history_api, "EVENTS_MAX", 2)
    app = FastAPI()
    app.include_router(history_api.history_routes(Mock(), None))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://a") as client:
        response = await client.get("/api/events")
        assert response.headers["Klamm-Omitted-Events"] == "3"
        first, second = response.json()
        offsets = [first["offset"], second["offset"]]
        changes = await client.get("/api/changes", params={"offset": offsets})
        assert changes.json() == first["changes"] + second["changes"]
        assert (await client.get("/api/changes?offset=999")).status_code == 404
