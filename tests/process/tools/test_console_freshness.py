"""The console's page shows the newest state or says that it does not, and moves nothing that the
user is reading.

The server is real, but the tests supply its state. They need Chromium and its driver on the PATH,
and are skipped without them.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from fastapi import APIRouter
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from klamm.config.security import PLAIN_TEXT
from klamm.quorum_status.status import combine
from klamm.quorum_status.survey import Survey
from klamm.v1 import metadata_pb2 as pb
from klamm_tools.admin_client.history.state import History
from klamm_tools.admin_client.history.wording import Wording
from klamm_tools.admin_client.same_cluster import Brokers
from klamm_tools.http import grid, group_lags, overview
from klamm_tools.http.history_feed import HistoryFeed
from klamm_tools.http.listening import listen
from klamm_tools.http.server import serve
from klamm_tools.http.timeline import ROWS_MAX, Timeline
from klamm_tools.http.view import View
from tests.deadline import DEADLINE_S
from tests.loop_in_thread import loop_in_thread
from tests.process.browser import BROWSER, DRIVER, browser_at
from tests.process.console_page import press, shows, text, until
from tests.unit.klamm.quorum_status.views import follower, leader, leaderless
from tests.unit.klamm_tools.admin_client.events import altered, log

pytestmark = [
    pytest.mark.process,
    pytest.mark.system,
    # CI installs both, and KLAMM_REQUIRE_TOOLS=1 turns this skip into a failure.
    pytest.mark.skipif(BROWSER is None or DRIVER is None, reason="needs chromium and chromedriver"),
]

Json = dict[str, Any]

CLUSTER = pb.DescribeClusterResponse(
    brokers=[pb.Broker(broker_id=1, state=pb.BROKER_STATE_ACTIVE)], topic_count=1
)
HEALTHY = Survey((leader(1), follower(2, 1), follower(3, 1)))
RECORDS_PATH = "/v3/clusters/-/topics/orders/records"


class Stub(View):
    """A healthy cluster with the empty topic `orders`, and with the history that a test adds."""

    def __init__(self) -> None:
        super().__init__(Mock(), Mock(), None)
        self.loop: asyncio.AbstractEventLoop
        self.are_records_stuck = False
        self.routes = APIRouter()
        self.routes.add_api_route(RECORDS_PATH, self._read_records)
        self._timeline = Timeline(Wording(), started_ms=0)
        changes = (altered(f"topic{number}", 0) for number in range(3 * ROWS_MAX))
        self._events = iter(History().decisions(log(*changes)))
        self.show()

    async def run(self) -> None:
        self.loop = asyncio.get_running_loop()

    async def wait_for_change(self, since: int) -> int:
        while self._version == since:
            await asyncio.sleep(0.01)
        return self._version

    def show(self, new_event_count: int = 0, freshness: str = "current") -> None:
        for _ in range(new_event_count):
            self._timeline.add(next(self._events), ())
        topics = grid.of_topics([pb.Topic(name="orders")], CLUSTER.brokers)
        state = overview.describe(overview.Report(CLUSTER, topics), combine(HEALTHY), {}, None)
        history = {
            "freshness": freshness,
            "is_truncated": self._timeline.is_truncated,
            "episodes": self._timeline.draw(),
        }
        raft: Json = {"columns": [], "strips": []}
        self.now = state | {"history": history, "raft": raft, "groups": []}
        self._version += 1

    async def _read_records(self) -> Json:
        while self.are_records_stuck:
            await asyncio.sleep(0.01)
        metadata = {"next": f"http://localhost{RECORDS_PATH}?from=0:0"}
        return {"data": [], "metadata": metadata, "unavailable_partition_ids": []}


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    with browser_at("about:blank", tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@contextmanager
def showing(page: webdriver.Chrome, view: View, routes: APIRouter) -> Iterator[None]:
    listener = listen(port=0)
    with listener.socket, loop_in_thread() as loop:
        server = asyncio.run_coroutine_threadsafe(serve(view, routes, listener), loop)
        try:
            page.get(listener.url)
            shows(page, "controllers", "controller-3")
            yield
        finally:
            page.get("about:blank")
            server.cancel()


@pytest.fixture
def stub(page: webdriver.Chrome) -> Iterator[Stub]:
    view = Stub()
    with showing(page, view, view.routes):
        yield view


def top_of(page: webdriver.Chrome, selector: str) -> float:
    script = "return document.querySelector(arguments[0]).getBoundingClientRect().top + scrollY"
    return float(page.execute_script(script, selector))


def wait_for_event(page: webdriver.Chrome, number: int) -> None:
    script = "return document.getElementById('events').textContent"
    until(lambda: f"of topic{number}" in page.execute_script(script), f"event {number}")


def test_an_open_event_of_a_full_history_stays_until_it_is_left(
    page: webdriver.Chrome, stub: Stub
) -> None:
    stub.show(ROWS_MAX)
    wait_for_event(page, ROWS_MAX - 1)
    page.find_element(By.ID, "timeline").send_keys(Keys.HOME)
    until(lambda: page.execute_script("return timeline.scrollTop") == 0, "the first event")
    page.find_elements(By.CSS_SELECTOR, "#events summary")[2].send_keys(Keys.ENTER)
    top = top_of(page, "#events [open]")

    stub.show(10)
    wait_for_event(page, ROWS_MAX + 9)
    assert "of topic2\n" in page.find_element(By.CSS_SELECTOR, "#events [open]").text
    assert top_of(page, "#events [open]") == top

    stub.show(ROWS_MAX + 1)  # The page never gets one of these.
    shows(page, "history-note", "There are newer events")
    assert top_of(page, "#events [open]") == top

    page.find_element(By.ID, "to-latest").send_keys(Keys.ENTER)
    wait_for_event(page, 2 * ROWS_MAX + 10)
    assert len(page.find_elements(By.CSS_SELECTOR, "#events summary")) == ROWS_MAX
    assert not text(page, "history-note")


def test_the_note_on_missing_events_moves_nothing(page: webdriver.Chrome, stub: Stub) -> None:
    before = top_of(page, "#timeline"), top_of(page, "#raft-events")
    stub.show(freshness="last known")
    shows(page, "history-note", "Newer events may be missing")
    assert (top_of(page, "#timeline"), top_of(page, "#raft-events")) == before


FOLLOW_FAKE_EVENTS = """
    const {followEvents} = await import("/static/connection.js");
    let source, nowMs = 0;
    window.EventSource = class extends EventTarget {
      constructor() { super(); source = this }
      close() {}
    };
    performance.now = () => nowMs;
    const calls = [];
    followEvents(state => calls.push(state), () => calls.push("lost"));
    source.dispatchEvent(new Event("open"));
    // The server sent the state `sentS` at that time, and the browser gets to it at `receivedS`.
    function receive(sentS, receivedS) {
      nowMs = 1000 * receivedS;
      source.dispatchEvent(new MessageEvent("message", {data: sentS, lastEventId: sentS}));
    }
    const pause = () => new Promise(done => setTimeout(done));
    receive(0, 0);
    await pause();
"""


@pytest.mark.parametrize(
    ("script", "calls"),
    [
        pytest.param("for (let s = 1; s <= 9; s++) receive(s, 9)", [0, 9], id="a backlog"),
        pytest.param(
            "receive(1, 4); await pause(); receive(2, 8)", [0, 1, "lost"], id="old states"
        ),
    ],
)
@pytest.mark.usefixtures("stub")
def test_a_busy_browser_draws_the_newest_state_or_gives_up(
    page: webdriver.Chrome, script: str, calls: list[object]
) -> None:
    whole = (
        f"return (async () => {{ {FOLLOW_FAKE_EVENTS}; {script}; await pause(); return calls }})()"
    )
    assert page.execute_script(whole) == calls


def check_dialog_recovers(page: webdriver.Chrome) -> None:
    shows(page, "live", "Live")
    assert "out of date" not in text(page, "topic")


def test_a_dialog_says_that_the_console_is_frozen(page: webdriver.Chrome, stub: Stub) -> None:
    press(page, "records of orders")
    page.find_element(By.ID, "live").send_keys(Keys.ENTER)  # So it has no request that could fail.
    thawed = threading.Event()
    stub.loop.call_soon_threadsafe(thawed.wait, DEADLINE_S)
    try:
        shows(page, "topic", "out of date")
        page.find_element(By.ID, "live").send_keys(Keys.ENTER)
        assert text(page, "live") == "Out of date"
    finally:
        thawed.set()
    check_dialog_recovers(page)


def test_a_dialog_says_that_its_own_request_is_stuck(page: webdriver.Chrome, stub: Stub) -> None:
    stub.are_records_stuck = True
    press(page, "records of orders")
    shows(page, "topic", "out of date")
    assert text(page, "live") == "Out of date"
    stub.are_records_stuck = False
    check_dialog_recovers(page)


def test_a_follower_is_not_called_leaderless_for_its_report_from_before_an_election(
    page: webdriver.Chrome, monkeypatch: pytest.MonkeyPatch
) -> None:
    survey = Survey((leader(1), follower(2, 1), replace(leaderless(3), epoch=1)))
    surveys = [survey]

    async def describe_controllers(*_: object) -> Survey:
        while not surveys:
            await asyncio.sleep(0.01)
        return surveys.pop()

    controllers = AsyncMock(describe_controllers=describe_controllers)
    controllers.describe_cluster.return_value = CLUSTER
    controllers.describe_topics.return_value = pb.DescribeTopicsResponse()
    monkeypatch.setattr(HistoryFeed, "run", AsyncMock())
    monkeypatch.setattr(group_lags, "read", AsyncMock(return_value=group_lags.Table([])))
    with showing(page, View(lambda: controllers, Brokers("", PLAIN_TEXT), None), APIRouter()):
        shows(page, "verdict", "active controller is controller-1")
        assert "controller-3 3 unconfirmed" in text(page, "controllers")
        assert "Bring back" not in text(page, "verdict")
        surveys += [survey] * 100  # If it stays that way, it is true.
        shows(page, "controllers", "controller-3 3 leaderless")
