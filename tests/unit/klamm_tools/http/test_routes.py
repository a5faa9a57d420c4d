"""The rules of access hold for every route of the OpenAPI description, also for a new one."""

import re
from typing import Any, cast
from unittest.mock import Mock

import httpx
import pytest

from klamm_tools.http.cluster_api import cluster_routes
from klamm_tools.http.listening import TOKEN_VARIABLE, listen
from klamm_tools.http.server import application

NOT_DESCRIBED = ["/", "/events", "/openapi.json", "/docs/README.md", "/static/style.css"]


async def statuses(
    address: str, *, host: str = "localhost", only_changes: bool = False, **headers: str
) -> set[int]:
    """Send a request to each route of a port at `address`. Returns the statuses of the responses.

    There is no cluster behind the routes, so the requests must be refused.
    """
    listener = listen(address, 0, allow_read_only=True)
    with listener.socket:
        app = application(Mock(), cluster_routes(cast("Any", Mock())), listener)
    routes = [("get", path) for path in NOT_DESCRIBED]
    routes += [(method, path) for path, has in app.openapi()["paths"].items() for method in has]
    assert {("post", "/api/reset"), ("delete", "/v3/clusters/{cluster_id}/topics/{topic}")} <= set(
        routes
    )
    found = set()
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        for method, path in routes:
            if method != "get" or not only_changes:
                url = f"http://localhost{re.sub('{.*?}', '1', path)}"
                response = await client.request(method, url, headers={"host": host, **headers})
                found.add(response.status_code)
    return found


@pytest.fixture(autouse=True)
def without_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(TOKEN_VARIABLE, raising=False)


@pytest.mark.slow
async def test_without_a_token_a_port_that_others_reach_refuses_every_change() -> None:
    assert await statuses("0.0.0.0", only_changes=True) == {403}


async def test_with_a_token_every_route_needs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(TOKEN_VARIABLE, "secret")
    assert await statuses("0.0.0.0") == {401}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["other", "a{b}", "a`b", 'a"b', "localhost:1@a", "localhost"])
async def test_every_route_refuses_other_host_names(name: str) -> None:
    assert await statuses("127.0.0.1", host=f"{name}.example:9099") == {421}


@pytest.mark.slow
async def test_every_route_refuses_other_origins() -> None:
    assert await statuses("127.0.0.1", origin="http://other.example") == {403}
