"""The web console in a real browser: it shows a failover, which a click on a button has caused.

Needs Chromium and its driver (`chromium`, `chromedriver`) on the PATH; skipped without them.
"""

import asyncio
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock

import httpx
import pytest
from fastapi import APIRouter
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.select import Select

from klamm_tools.http.listening import listen
from klamm_tools.http.server import serve
from klamm_tools.http.view import View
from klamm_tools.local_cluster.processes import cluster_file
from tests import deadline
from tests.deadline import PROCESSES_S
from tests.loop_in_thread import loop_in_thread
from tests.process.browser import BROWSER, DRIVER, browser_at
from tests.process.commands import klamm
from tests.process.console_page import press, shows, text, until

pytestmark = [
    pytest.mark.process,
    pytest.mark.system,
    # CI installs both, and with KLAMM_REQUIRE_TOOLS=1 a skipped test fails.
    pytest.mark.skipif(BROWSER is None or DRIVER is None, reason="needs chromium and chromedriver"),
]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with pytest.MonkeyPatch.context() as patch:  # Keep this cluster out of the user's own list.
        patch.setenv("KLAMM_STATE_DIR", str(tmp_path_factory.mktemp("state")))
        yield str(tmp_path_factory.mktemp("console"))


@contextmanager
def cluster_with_console(directory: str) -> Iterator[str]:
    """Run a cluster with three topics during the block. Yields the address of its console."""
    status, said, complaint = klamm(
        "up", "--detach", "--http", "--dir", directory, "--base-port", "0"
    )
    assert status == 0, complaint
    try:
        for topic, count in (("orders", "12"), ("payments", "12"), ("shown", "6")):
            status, _, complaint = klamm(
                "topics", "create", topic, "--partitions", count, "--dir", directory
            )
            assert status == 0, complaint
        yield said.split()[-1]
    finally:
        assert klamm("down", "--dir", directory)[0] == 0


@pytest.fixture(scope="module")
def console(directory: str) -> Iterator[str]:
    """The address of the console of a shared cluster. Tests that take nodes down use `own`."""
    with cluster_with_console(directory) as address:
        yield address


@pytest.fixture
def page(console: str, tmp_path: Path) -> Iterator[webdriver.Chrome]:
    with browser_at(console, tmp_path) as browser:
        yield browser


class OwnConsole(NamedTuple):
    """The console of a cluster that only one test uses."""

    page: webdriver.Chrome
    address: str
    directory: str


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[OwnConsole]:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path / "state"))
    directory = str(tmp_path / "cluster")
    with (
        cluster_with_console(directory) as address,
        browser_at(address, tmp_path / "browser") as page,
    ):
        yield OwnConsole(page, address, directory)


def cells(page: webdriver.Chrome, table: str, node: str) -> list[str]:
    """The texts in a node's row of a table, as a screen reader gets them."""
    script = """const row = [...document.querySelectorAll(arguments[0] + " tbody tr")]
                  .find(row => row.querySelector("th[scope=row]").textContent === arguments[1]);
                return [...row?.querySelectorAll("td") ?? []].map(cell => cell.textContent)"""
    return list(page.execute_script(script, table, node))


def open_event(page: webdriver.Chrome, node: str, mark: str) -> WebElement:
    """Expand the latest event that has this mark in a node's lane, and return its row."""
    selector = f"#events li:has([title={node}] .{mark})"
    until(lambda: page.find_elements(By.CSS_SELECTOR, selector), f"the {mark} of {node}")
    row = page.find_elements(By.CSS_SELECTOR, selector)[-1]
    row.find_element(By.TAG_NAME, "summary").send_keys(Keys.ENTER)
    return row


def strip(page: webdriver.Chrome, controller: str) -> str:
    """The words for a controller's boxes, and for whom it hears, one on each line."""
    script = """return [...document.querySelectorAll("#strips tbody tr")]
                  .filter(row => row.textContent.startsWith(arguments[0]))
                  .flatMap(row => [...row.querySelectorAll("[title]")].map(box => box.title))"""
    return "\n".join(page.execute_script(script, controller))


def replicas(page: webdriver.Chrome, broker: str) -> set[str]:
    """The states of a broker's replicas of the topic `shown`."""
    return set(cells(page, "[aria-label='shown, partitions 0 to 5']", broker))


def leader(page: webdriver.Chrome, other_than: str = "") -> str:
    """Wait until the verdict names an active controller that has a row, and return its name."""
    name = ""

    def is_named() -> bool:
        nonlocal name
        name = "".join(re.findall(r"active controller is (\S+),", text(page, "verdict")))
        return name != other_than and name in text(page, "controllers").split()

    until(is_named, "an active controller")
    return name


@contextmanager
def console_process(*options: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """The process and the address of `klamm console OPTIONS`, which runs during the block."""
    command = [sys.executable, "-m", "klamm_tools.cli", "console", "--port", "0", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process, process.stdout.readline().split()[-1]
        finally:
            process.send_signal(signal.SIGCONT)
            process.terminate()


@contextmanager
def other_console(*options: str) -> Iterator[str]:
    """The address of `klamm console OPTIONS`, which runs during the block."""
    with console_process(*options) as (_, address):
        yield address


def test_failovers_are_shown(own: OwnConsole) -> None:
    page = own.page
    until(lambda: replicas(page, "broker-1") == {"leader", "in sync"}, "the topic")
    active = leader(page)
    press(page, f"kill {active}")
    shows(page, "timeline", rf"{active} replaced after .*\n.*\n{active} was killed")
    elected = leader(page, other_than=active)
    election = open_event(page, elected, "election")
    assert f"the connection to {active} closed" in election.text
    until(lambda: f"voted for {elected}" in election.text, "the votes")

    press(page, "pause broker-1")
    shows(page, "timeline", "broker-1 fenced after")
    until(lambda: replicas(page, "broker-1") == {"offline"}, "the replicas to be offline")
    fencing = open_event(page, "broker-1", "fencing")
    assert "leader 1 -> " in fencing.text
    assert fencing.find_elements(By.CSS_SELECTOR, ".symbol.leaders")
    assert election.find_element(By.TAG_NAME, "details").get_property("open")
    assert text(page, "h-history") == "History"

    press(page, f"start {active}")
    press(page, "resume broker-1")
    shows(page, "timeline", "(?s)broker-1 was resumed.*broker-1 became ready")
    until(lambda: replicas(page, "broker-1") <= {"leader", "in sync"}, "the replicas to catch up")
    assert not page.find_element(By.ID, "problem").is_displayed()


def test_of_another_cluster_only_the_metadata_log_is_shown(own: OwnConsole) -> None:
    page = own.page
    addresses = ",".join(
        node.address for node in cluster_file.read(Path(own.directory)).controllers
    )
    with other_console("--controller", addresses) as other:
        page.get(other)
        httpx.post(f"{own.address}api/nodes/broker-2/kill", timeout=30).raise_for_status()
        until(lambda: replicas(page, "broker-2") == {"offline"}, "the replicas to be offline")
        assert "broker-2 disconnected" in open_event(page, "broker-2", "fencing").text
        assert not re.search("killed|fenced after", text(page, "timeline"))


def test_the_first_screen_reaches_the_partitions(page: webdriver.Chrome) -> None:
    until(lambda: replicas(page, "broker-1"), "the partitions")
    bottom = "return document.querySelector('#topics table').getBoundingClientRect().bottom"
    assert page.execute_script(bottom) <= 800


def test_a_read_only_console_offers_no_controls(page: webdriver.Chrome, directory: str) -> None:
    address = cluster_file.read(Path(directory)).controllers[0].address
    with other_console("--controller", address, "--host", "0.0.0.0") as other:
        page.get(other)
        press(page, "records of shown")
        shows(page, "h-topic", "shown")
        assert not page.find_element(By.ID, "send").is_displayed()
        assert not page.find_elements(By.CSS_SELECTOR, "#nodes button")


OUT_OF_DATE_S_MAX = 15
"""The page promises five seconds. The rest allows for a busy machine."""


def test_the_page_is_not_green_while_its_server_is_silent(
    page: webdriver.Chrome, directory: str
) -> None:
    def is_green() -> bool:
        return bool(page.find_elements(By.CSS_SELECTOR, "#verdict .severity-ok"))

    with console_process("--dir", directory) as (server, address):
        page.get(address)
        until(is_green, "a green answer")
        server.send_signal(signal.SIGSTOP)
        stopped_s = time.monotonic()
        shows(page, "problem", "out of date")
        assert time.monotonic() - stopped_s < OUT_OF_DATE_S_MAX
        assert not is_green()
        assert "last known" in text(page, "h-controllers")

        server.send_signal(signal.SIGCONT)
        until(is_green, "a green answer again")
        until(lambda: not text(page, "problem"), "the warning to disappear")
        assert "last known" not in text(page, "h-controllers")
        press(page, "records of shown")
        shows(page, "h-topic", "shown")


class BusyView(View):
    """Changes ten times per second, which makes a stream of about 100 KB per second."""

    async def wait_for_change(self, version: int) -> int:
        await asyncio.sleep(0.1)
        return version + 1

    async def run(self) -> None:
        self.now = {"problem": "busy", "padding": "x" * 10_000}


def test_a_page_that_falls_behind_on_a_slow_link_says_so(tmp_path: Path) -> None:
    listener = listen(port=0)
    with listener.socket, loop_in_thread() as loop, ExitStack() as cleanup:
        server = serve(BusyView(Mock(), Mock(), None), APIRouter(), listener)
        cleanup.callback(asyncio.run_coroutine_threadsafe(server, loop).cancel)
        page = cleanup.enter_context(browser_at(listener.url, tmp_path))
        shows(page, "problem", "busy")
        page.set_network_conditions(latency=0, throughput=20_000)
        # A new connection gets the slow link. Each state still arrives, but later and later.
        page.execute_script("""
            window.states = window.losses = 0;
            import("/static/connection.js").then(
                module => module.followEvents(() => states++, () => losses++));
        """)
        until(lambda: page.execute_script("return losses"), "the warning")
        assert page.execute_script("return states") > 2


class UnchangingView(View):
    async def run(self) -> None:
        self.now = {"problem": "nothing changes"}


def test_a_quiet_server_and_a_jumping_clock_raise_no_alarm(tmp_path: Path) -> None:
    """A page sees its clocks jump when a laptop wakes up."""
    listener = listen(port=0)
    with listener.socket, loop_in_thread() as loop, ExitStack() as cleanup:
        server = serve(UnchangingView(Mock(), Mock(), None), APIRouter(), listener)
        cleanup.callback(asyncio.run_coroutine_threadsafe(server, loop).cancel)
        page = cleanup.enter_context(browser_at(listener.url, tmp_path))
        shows(page, "problem", "nothing changes")
        page.execute_script("""
            let now = Date.now();
            Date.now = performance.now = () => now += 3_600_000;
            window.changes = 0;
            const problem = document.getElementById("problem");
            new MutationObserver(() => changes++).observe(problem, {childList: true});
        """)
        # Six of them take longer than the page tolerates silence.
        with httpx.stream("GET", f"{listener.url}events", timeout=deadline.DEADLINE_S) as events:
            keep_alives = (line for line in events.iter_lines() if line == "event: keep-alive")
            assert len(list(islice(keep_alives, 6))) == 6
        assert page.execute_script("return changes") == 0


def test_the_timeline_follows_new_events_unless_the_user_has_scrolled(
    page: webdriver.Chrome, directory: str
) -> None:
    def is_at_end() -> bool:
        script = "return timeline.scrollHeight - timeline.scrollTop - timeline.clientHeight < 2"
        return bool(page.execute_script(script))

    def create(topic: str) -> None:
        assert klamm("topics", "create", topic, "--dir", directory)[0] == 0
        shows(page, "timeline", f"created {topic}")

    shows(page, "timeline", "created shown")
    page.set_window_size(500, 600)
    create("while-following")
    until(is_at_end, "the timeline to follow after a resize")
    page.find_element(By.ID, "timeline").send_keys(Keys.HOME)
    shows(page, "to-latest", "Jump to latest")
    create("while-reading")
    assert not is_at_end()
    page.find_element(By.ID, "to-latest").send_keys(Keys.ENTER)
    until(is_at_end, "the timeline to follow again")


def test_the_page_fits_a_phone(page: webdriver.Chrome) -> None:
    page.set_window_size(500, 900)  # The smallest window of Chromium.
    until(lambda: "controller-1" in text(page, "controllers"), "the controllers")
    width = "return [document.documentElement.scrollWidth, document.documentElement.clientWidth]"
    inside, window = page.execute_script(width)
    assert inside <= window, "the page is wider than the window"


def test_the_page_has_a_dark_mode(page: webdriver.Chrome) -> None:
    wish = {"features": [{"name": "prefers-color-scheme", "value": "dark"}]}
    page.execute_cdp_cmd("Emulation.setEmulatedMedia", wish)
    until(lambda: "controller-1" in text(page, "controllers"), "the controllers")
    colour = "return getComputedStyle(document.body).backgroundColor"
    assert max(map(int, re.findall(r"\d+", page.execute_script(colour)))) < 64


def test_records_are_shown_and_sent(page: webdriver.Chrome, directory: str) -> None:
    """Whatever is in them: it is text, and never HTML."""
    hostile = "<img src=x onerror=\"document.title='taken over'\">"
    klamm("produce", "shown", "--dir", directory, typed=f"{hostile}\n{'long ' * 50_000}\n")
    until(lambda: "shown" in text(page, "topics"), "the topic")
    press(page, "records of shown")
    until(lambda: hostile in text(page, "records"), "the record")
    page.set_window_size(500, 900)
    width = "const d = document.getElementById('topic'); return [d.scrollWidth, d.clientWidth]"
    inside, window = page.execute_script(width)
    assert inside <= window, "the dialog is wider than the window"
    field = page.find_element(By.CSS_SELECTOR, "#send [name=value]")
    field.send_keys("by hand", Keys.ENTER)
    until(lambda: "by hand" in text(page, "records"), "the record that was sent")
    page.find_element(By.ID, "live").send_keys(Keys.ENTER)
    assert text(page, "live") == "Paused"
    assert page.title == "Klamm"
    page.find_element(By.ID, "live").send_keys(Keys.ESCAPE)
    until(lambda: not page.find_element(By.ID, "topic").is_displayed(), "the end of the dialog")


def test_a_fault_is_added_with_its_hits(page: webdriver.Chrome, directory: str) -> None:
    until(lambda: page.find_element(By.ID, "new-fault").is_displayed(), "the form")
    page.find_element(By.CSS_SELECTOR, "#new-fault button").send_keys(Keys.ENTER)
    until(lambda: "response lost 0" in text(page, "fault-rows"), "the fault")
    klamm("produce", "shown", "--dir", directory, typed="once\n")
    until(lambda: "response lost 1" in text(page, "fault-rows"), "the hit")
    press(page, "end fault 1")
    until(lambda: "none" in text(page, "fault-rows"), "the end of the fault")


def test_binary_records_and_groups_are_shown(page: webdriver.Chrome, console: str) -> None:
    binary = {
        "value": {"type": "BINARY", "data": "/wBb"},
        "headers": [{"name": "h", "value": "/w=="}],
    }
    rest = f"{console}v3/clusters/-"
    sent = httpx.post(f"{rest}/topics/shown/records", json=binary, timeout=30)
    assert sent.json()["error_code"] == 200, sent.text
    position = f"{rest}/consumer-groups/crew/lags/shown/partitions/0"
    assert httpx.put(position, json={"current_offset": 0}, timeout=30).status_code == 204
    until(lambda: "shown" in text(page, "topics"), "the topic")
    press(page, "records of shown")
    until(lambda: "h: \ufffd" in text(page, "records"), "the record with its header")
    form = Select(page.find_element(By.CSS_SELECTOR, "#place [name=form]"))
    form.select_by_visible_text("hex")
    until(lambda: "ff 00 5b" in text(page, "records"), "hex")
    form.select_by_visible_text("JSON")
    until(lambda: "\ufffd" in text(page, "records"), "what is no JSON")
    page.find_element(By.ID, "live").send_keys(Keys.ESCAPE)
    until(lambda: "crew" in text(page, "groups"), "the group")
    press(page, "members and lag of crew")
    until(lambda: "a member to join" in text(page, "lags"), "what the partitions wait for")
    page.find_element(By.CSS_SELECTOR, "#group .close").send_keys(Keys.ENTER)


def test_share_groups_are_shown(page: webdriver.Chrome, console: str) -> None:
    start = f"{console}v3/clusters/-/share-groups/workers/lags/shown/partitions/5"
    assert httpx.put(start, json={"start_offset": 0}, timeout=30).status_code == 204
    until(lambda: "workers" in text(page, "groups"), "the group")
    press(page, "members and lag of share group workers")
    row = re.compile(r"shown-5 0 (\d+) \1 a member to join")  # Other tests have sent records.
    until(lambda: row.search(text(page, "lags")), "its offset")
    assert "a share group with 0 members" in text(page, "group-state")


def test_the_page_says_why_a_partition_has_its_leader(page: webdriver.Chrome) -> None:
    """By keyboard: Tab stops at one partition of a topic, and other keys lead to the others."""
    until(lambda: replicas(page, "broker-1"), "the partitions")

    def type_key(key: str) -> str:
        page.switch_to.active_element.send_keys(key)
        return str(page.switch_to.active_element.accessible_name)

    def leave_first_topic() -> bool:
        page.find_element(By.CSS_SELECTOR, "[aria-label='records of payments']").send_keys(Keys.TAB)
        return True

    until(leave_first_topic, "the button of a topic")
    keys = Keys.TAB, Keys.TAB, Keys.END, Keys.LEFT
    assert list(map(type_key, keys)) == ["records of shown", "shown-0", "shown-5", "shown-4"]
    type_key(Keys.ENTER)
    until(lambda: "ISR: " in text(page, "reasons"), "the reasons")
    assert "replicas: " in text(page, "reasons")
    assert "created shown" in text(page, "reasons")
    assert "shown-4" in text(page, "h-why")
    assert type_key(Keys.ESCAPE) == "shown-4"


def test_the_network_is_cut_and_healed(own: OwnConsole) -> None:
    page = own.page
    former = leader(page)
    one, another = sorted({"controller-1", "controller-2", "controller-3"} - {former})
    until(lambda: f"hears {another}" in strip(page, one).splitlines(), "pings between standbys")
    isolate = page.find_element(By.CSS_SELECTOR, f"[aria-label='isolate {former}']")
    before = text(page, "controllers")
    until(lambda: text(page, "controllers") != before, "the logs to grow")
    isolate.click()  # This fails if the button was replaced along with the log end.
    shows(page, "cuts", f"{former} cut off from all")
    shows(page, "controllers", rf"{former} 10\d leaderless (prospective|unattached|follower) \d+ ")
    shows(page, "controllers", r"(controller-\d) 10\d active leader \d+ \1 \d+")

    # It has written NoOp records until it noticed the cut.
    until(lambda: "not known to be committed" in strip(page, former), "an uncommitted tail")
    until(lambda: f"does not hear {one}" in strip(page, former), "the end of the pings")
    shows(page, "timeline", f"{former} replaced after")

    # A command that is given only the isolated controller finds the other side, too.
    address = cluster_file.read(Path(own.directory)).node(former).address
    until(lambda: " leader " in klamm("quorum", "describe", "--controller", address)[1], "roles")
    until(lambda: " active " in klamm("status", "--controller", address)[1], "the status")

    press(page, f"heal {former}")
    shows(page, "controllers", rf"{former} 10\d (standby follower|active leader)")
    until(lambda: ", truncated" in strip(page, former), "the truncation")
    page.find_element(By.CSS_SELECTOR, "#raft-events summary").send_keys(Keys.ENTER)
    shows(page, "raft-events", r"truncated its log to offset \d+")

    separate = page.find_element(By.CSS_SELECTOR, "#new-cut button")
    separate.send_keys(Keys.ENTER)
    shows(page, "errors", "Select the nodes of one side")
    for node in (former, "broker-3"):
        page.find_element(By.CSS_SELECTOR, f"#side [value={node}]").send_keys(Keys.SPACE)
    separate.send_keys(Keys.ENTER)
    shows(
        page, "cuts", rf"{former}, broker-3 cut off from (controller-\d, ){{2}}broker-1, broker-2"
    )
    assert text(page, "errors"), "an error stays, even after a success"
    press(page, "dismiss the error")
    assert not text(page, "errors")
    press(page, "heal cut 2")
    shows(page, "cuts", "No node is cut off")


def test_the_loss_of_the_majority_is_shown(own: OwnConsole) -> None:
    """By a console that cannot see the processes, and by one that starts during the outage."""
    page = own.page
    controllers = cluster_file.read(Path(own.directory)).controllers
    active = leader(page)
    killed, paused = (node for node in controllers if node.name != active)
    with other_console("--controller", ",".join(node.address for node in controllers)) as other:
        page.get(other)
        shows(page, "docker-hint", "docker kill")
        assert not page.find_element(By.ID, "network").is_displayed()
        leader(page)
        assert klamm("kill", killed.name, "--dir", own.directory)[0] == 0
        shows(page, "controllers", f"{killed.node_id} unreachable")
        assert klamm("pause", paused.name, "--dir", own.directory)[0] == 0
        shows(page, "controllers", f"{paused.node_id} unreachable")
        shows(page, "controllers", r"leaderless (prospective|unattached|follower) \d+")
        shows(page, "verdict", r"(?s)change\?\sNo\s.*written\?\sUnknown")
        assert "active" not in text(page, "controllers") + text(page, "brokers")
        assert "last known state" in text(page, "h-topics")
        assert not page.find_elements(By.CSS_SELECTOR, ".partition:enabled")
        shows(page, "h-history", "last known")
        shows(page, "timeline", "(?s)created orders.*no active controller can be reached")

        with other_console("--dir", own.directory) as late:
            page.get(late)
            shows(page, "controllers", f"{killed.name} {killed.node_id} down")
            shows(page, "brokers", "broker-1 unknown")
            assert text(page, "topics") == "unavailable"
            press(page, f"resume {paused.name}")
            leader(page)
            shows(page, "topics", "orders")
        shows(page, "verdict", r"change\?\sUnknown")
        assert not page.find_elements(By.CSS_SELECTOR, "#nodes button:enabled")
        shows(page, "h-history", "last known")


def test_the_console_of_a_secured_cluster_requires_its_token(tmp_path: Path) -> None:
    directory = str(tmp_path / "dir")
    status, said, complaint = klamm(
        *("up", "--detach", "--secure", "--http-listen", "127.0.0.1:0", "--controllers", "1"),
        *("--brokers", "1", "--dir", directory, "--base-port", "0"),
    )
    assert status == 0, complaint
    try:
        with other_console("--dir", directory) as other, httpx.Client(timeout=PROCESSES_S) as user:
            pages = (said.split()[-1], other)
            apis = [page.partition("?")[0] + "v3/clusters" for page in pages]
            assert [user.get(api).status_code for api in apis] == [401, 401]
            assert [user.get(page).status_code for page in pages] == [200, 200]
            assert [user.get(api).status_code for api in apis] == [200, 200], "with the cookies"
    finally:
        assert klamm("down", "--dir", directory)[0] == 0
