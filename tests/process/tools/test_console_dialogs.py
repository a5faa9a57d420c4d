"""The console's dialogs show records as they are stored, and say what they do not know or show.

Needs Chromium and its driver on the PATH; skipped without them. All topics are on broker-1, except
in the test that takes broker-3 down, so the tests can share a cluster.
"""

import base64
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx
import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from tests.deadline import PROCESSES_S
from tests.process.browser import BROWSER, DRIVER, browser_at
from tests.process.commands import klamm
from tests.process.console_page import press, shows, text, until

pytestmark = [
    pytest.mark.process,
    pytest.mark.system,
    # CI installs both, and KLAMM_REQUIRE_TOOLS=1 turns this skip into a failure.
    pytest.mark.skipif(BROWSER is None or DRIVER is None, reason="needs chromium and chromedriver"),
]

Json = dict[str, Any]


@pytest.fixture(scope="module")
def console(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = str(tmp_path_factory.mktemp("dialogs"))
    status, output, errors = klamm(
        *("up", "--detach", "--http-listen", "127.0.0.1:0", "--controllers", "1"),
        *("--dir", directory, "--base-port", "0", "--override", "offsets.topic.num.partitions=1"),
    )
    assert status == 0, errors
    try:
        yield output.split()[-1]
    finally:
        assert klamm("down", "--dir", directory)[0] == 0


@pytest.fixture(scope="module")
def rest(console: str) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=f"{console}v3/clusters/-", timeout=PROCESSES_S) as client:
        yield client


@pytest.fixture(scope="module")
def browser(console: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    with browser_at(console, tmp_path_factory.mktemp("browser")) as chromium:
        yield chromium


@pytest.fixture
def page(browser: webdriver.Chrome) -> webdriver.Chrome:
    browser.refresh()
    return browser


def binary(data: bytes) -> str:
    return base64.b64encode(data).decode()


def string(data: str) -> Json:
    return {"type": "STRING", "data": data}


def create(rest: httpx.Client, topic: str, *records: Json, leaders: tuple[int, ...] = (1,)) -> None:
    """Create a topic that has one replica of each partition, and these records."""
    replicas = {index: [broker] for index, broker in enumerate(leaders)}
    rest.post("/topics", json={"topic_name": topic, "replicas_assignments": replicas})
    path = f"/topics/{topic}/records"
    until(lambda: rest.get(path).is_success, "the topic")
    if records:
        produce(rest, topic, *records)


def produce(rest: httpx.Client, topic: str, *records: Json) -> None:
    response = rest.post(f"/topics/{topic}/records", content="\n".join(map(json.dumps, records)))
    assert {json.loads(line)["error_code"] for line in response.text.splitlines()} == {200}


def commit(rest: httpx.Client, path: str, offset: int) -> None:
    """The group's coordinator may not know a new topic yet."""
    until(lambda: rest.put(path, json={"current_offset": offset}).is_success, "the commit")


def column(page: webdriver.Chrome, number: int) -> list[str]:
    """The texts of a column of the records: 1 has their places, 3 their keys, 4 their values."""
    script = "return [...document.querySelectorAll(arguments[0])].map(cell => cell.textContent)"
    return list(page.execute_script(script, f"#records td:nth-child({number})"))


def open_topic(page: webdriver.Chrome, topic: str, record_count: int = 1) -> None:
    press(page, f"records of {topic}")
    until(lambda: len(column(page, 1)) == record_count, "the records")


def choose(page: webdriver.Chrome, field: str, option: str) -> None:
    select = Select(page.find_element(By.CSS_SELECTOR, f"#place [name={field}]"))
    select.select_by_visible_text(option)


def close_dialog(page: webdriver.Chrome) -> None:
    page.find_element(By.CSS_SELECTOR, "dialog[open] .close").send_keys(Keys.ENTER)


def test_json_is_only_indented(page: webdriver.Chrome, rest: httpx.Client) -> None:
    stored = r'{"id":9007199254740993,"price":19.90,"big":1e999,"a":1,"a":[{},"\u00e9\",{"],"1":2}'
    create(rest, "json", {"key": string("\ufeff{not json"), "value": string(stored)})
    open_topic(page, "json")
    choose(page, "form", "JSON")
    assert column(page, 3) == ["\ufeff{not json"]
    assert column(page, 4)[0].splitlines() == [
        "{",
        '  "id": 9007199254740993,',
        '  "price": 19.90,',
        '  "big": 1e999,',
        '  "a": 1,',
        '  "a": [',
        "    {},",
        r'    "\u00e9\",{"',
        "  ],",
        '  "1": 2',
        "}",
    ]


def test_a_long_key_is_marked_and_shown_on_request(
    page: webdriver.Chrome, rest: httpx.Client
) -> None:
    key = "k" * 5_000 + "ending"
    create(rest, "long-key", {"key": string(key), "value": string("v")})
    open_topic(page, "long-key")
    assert "k… cut" in column(page, 3)[0]
    press(page, "show all of 0:0")
    until(lambda: column(page, 3) == [key], "the whole key")
    choose(page, "form", "hex")
    assert column(page, 3) == [key.encode().hex(" ")]


def test_headers_are_shown_in_hex(page: webdriver.Chrome, rest: httpx.Client) -> None:
    values = "de ad be ef ff", "00 00 00 07"
    headers = [{"name": "h", "value": binary(bytes.fromhex(value))} for value in values]
    create(rest, "hex", {"value": string("v"), "headers": headers})
    open_topic(page, "hex")
    choose(page, "form", "hex")
    assert text(page, "records").splitlines()[-2:] == [f"h: {value}" for value in values]


def test_showing_all_of_a_value_keeps_its_headers(
    page: webdriver.Chrome, rest: httpx.Client
) -> None:
    value = "v" * 5_000
    headers = [{"name": "trace", "value": binary(b"7")}]
    create(rest, "long-value", {"value": string(value), "headers": headers})
    open_topic(page, "long-value")
    press(page, "show all of 0:0")
    until(lambda: value in column(page, 4)[0], "the whole value")
    assert column(page, 4) == [f"{value}trace: 7"]


def test_long_and_many_headers_are_cut(page: webdriver.Chrome, rest: httpx.Client) -> None:
    headers = [{"name": "h", "value": binary(value)} for value in (b"x" * 100_000, *[b"y"] * 59)]
    create(rest, "long-header", {"value": string("v"), "headers": headers})
    open_topic(page, "long-header")
    (shown,) = column(page, 4)
    assert f"h: {'x' * 2_000}… cut" in shown
    assert "… and 10 more headers" in shown
    press(page, "show all of 0:0")
    until(lambda: column(page, 4) == [f"vh: {'x' * 100_000}{'h: y' * 59}"], "all headers")


def test_null_differs_from_the_text_null(page: webdriver.Chrome, rest: httpx.Client) -> None:
    headers = [{"name": "absent"}, {"name": "text", "value": binary(b"null")}]
    create(rest, "null", {"value": string("null"), "headers": headers})
    open_topic(page, "null")
    assert text(page, "records").splitlines()[-2:] == ["absent null", "text: null"]
    marks = page.find_elements(By.CSS_SELECTOR, "#records .mark")
    assert [mark.find_element(By.XPATH, "..").text for mark in marks] == ["null", "absent null"]
    assert marks[0].value_of_css_property("border-top-style") == "dashed"


def test_the_last_records_are_said_to_be_of_each_partition(
    page: webdriver.Chrome, rest: httpx.Client
) -> None:
    records = [{"partition_id": index, "value": string("v")} for index in (0, 1)] * 60
    create(rest, "last", *records, leaders=(1, 1))
    open_topic(page, "last", 100)
    choice = Select(page.find_element(By.CSS_SELECTOR, "#place [name=from]"))
    assert choice.first_selected_option.text == "the last 50 records of each partition"
    produce(rest, "last", *records * 4)
    shows(page, "topic-state", "500 records, newest first. No longer shown: 80 earlier records")


def test_the_first_records_stay_until_more_are_requested(
    page: webdriver.Chrome, rest: httpx.Client
) -> None:
    create(rest, "paged", *[{"value": string("v")}] * 1_100)
    open_topic(page, "paged", 50)
    choose(page, "from", "the beginning")
    for first in (0, 500):
        shows(page, "topic-state", "There are more")
        assert column(page, 1) == [f"0:{offset}" for offset in range(first, first + 500)]
        assert text(page, "live") != "Live"
        page.find_element(By.ID, "more-records").send_keys(Keys.ENTER)
    shows(
        page, "topic-state", "^100 records, oldest first. No longer shown: 1000 earlier records.$"
    )
    assert column(page, 1)[0] == "0:1000"
    assert not page.find_element(By.ID, "more-records").is_displayed()


def test_a_pause_ends_with_another_topic_or_position(
    page: webdriver.Chrome, rest: httpx.Client
) -> None:
    create(rest, "paused", {"value": string("first")})
    create(rest, "opened-next", {"value": string("second")})
    open_topic(page, "paused")
    page.find_element(By.ID, "live").send_keys(Keys.ENTER)
    close_dialog(page)
    open_topic(page, "opened-next")
    assert (column(page, 4), text(page, "live")) == (["second"], "Live")
    page.find_element(By.ID, "live").send_keys(Keys.ENTER)
    choose(page, "from", "the beginning")
    shows(page, "records", "second")


def test_a_form_that_is_submitted_twice_sends_one_record(
    page: webdriver.Chrome, rest: httpx.Client
) -> None:
    create(rest, "once")
    open_topic(page, "once", 0)
    request_count = page.execute_script("""
        const realFetch = fetch, form = document.getElementById("send");
        let count = 0;
        window.fetch = (...request) => { count++; return realFetch(...request) };
        form.elements.value.value = "first";
        form.requestSubmit();
        form.requestSubmit();
        return count;
    """)
    assert request_count == 1
    field = page.find_element(By.CSS_SELECTOR, "#send [name=value]")
    until(lambda: not field.get_property("value"), "the response")
    field.send_keys("second", Keys.ENTER)
    until(lambda: column(page, 4) == ["second", "first"], "both records")


def test_groups_whose_ids_are_dots_are_shown(page: webdriver.Chrome, rest: httpx.Client) -> None:
    create(rest, "dots")
    offsets = {"..": 2**63 - 1, ".": 0}
    for group, offset in offsets.items():
        path = f"/consumer-groups/{'%2E' * len(group)}/lags/dots/partitions/0"
        commit(rest, path, offset)
    for group, offset in offsets.items():
        press(page, f"members and lag of {group}")
        shows(page, "lags", f"dots-0 {offset} 0 0")
        close_dialog(page)
        link = rest.get(f"/consumer-groups/={group}").json()["metadata"]["self"]
        assert rest.get(link).json()["consumer_group_id"] == group


def test_a_link_to_the_next_page_covers_new_partitions(rest: httpx.Client) -> None:
    create(rest, "grown")
    link = rest.get("/topics/grown/records?from=latest").json()["metadata"]["next"]
    assert rest.patch("/topics/grown", json={"partitions_count": 2}).is_success
    until(lambda: "0:0,1:0" in rest.get(link).json()["metadata"]["next"], "the new partition")


@contextmanager
def without_broker_3(console: str) -> Iterator[None]:
    httpx.post(f"{console}api/nodes/broker-3/kill", timeout=PROCESSES_S).raise_for_status()
    try:
        yield
    finally:
        httpx.post(f"{console}api/nodes/broker-3/start", timeout=PROCESSES_S).raise_for_status()


def check_unknown_lag(page: webdriver.Chrome, rest: httpx.Client) -> None:
    press(page, "members and lag of billing")
    shows(page, "lags", "split-0 4 10 6 a member to join")
    assert "split-2 4 unknown unknown a leader" in text(page, "lags")
    close_dialog(page)
    lags = rest.get("/consumer-groups/billing/lags").json()["data"]
    assert [lag["lag"] for lag in lags] == [6, None, None]
    summary = rest.get("/consumer-groups/billing/lag-summary").json()
    assert [summary[name] for name in ("total_lag", "max_lag", "max_lag_topic_name")] == [None] * 3


def check_all_changes(page: webdriver.Chrome) -> None:
    """The fencing has taken the leaders of the 30 partitions of `many`."""
    row = page.find_element(By.CSS_SELECTOR, "#events li:has([title=broker-3] .fencing)")
    row.find_element(By.TAG_NAME, "summary").send_keys(Keys.ENTER)
    assert "… and " in row.text
    row.find_element(By.TAG_NAME, "button").send_keys(Keys.ENTER)
    until(lambda: "… and " not in row.text, "all changes")
    assert all(f"many-{index}: leader 3 -> none" in row.text for index in range(30))
    press(page, "many-0, no leader")
    shows(page, "reasons", "… and ")
    page.find_element(By.CSS_SELECTOR, "#reasons button").send_keys(Keys.ENTER)
    shows(page, "reasons", "many-29: leader 3 -> none")
    close_dialog(page)


def test_what_an_outage_hides_is_marked_and_appears_later(
    page: webdriver.Chrome, rest: httpx.Client, console: str
) -> None:
    records = [{"partition_id": index, "value": string("v")} for index in range(3)] * 10
    create(rest, "split", *records, leaders=(1, 3, 3))
    create(rest, "many", leaders=(3,) * 30)
    for index in range(3):
        commit(rest, f"/consumer-groups/billing/lags/split/partitions/{index}", 4)
    with without_broker_3(console):
        shows(page, "timeline", "broker-3 fenced")
        check_unknown_lag(page, rest)
        check_all_changes(page)
        lost = rest.get("/topics/split/records?partition=1&from=-3").json()
        assert (lost["data"], lost["unavailable_partition_ids"]) == ([], [1])
        open_topic(page, "split", 10)
        assert text(page, "topic-gaps") == "2 partitions without a leader cannot be read: 1, 2."
    until(lambda: len(column(page, 1)) == 30, "the other records")
    assert not text(page, "topic-gaps")
    returned = rest.get(lost["metadata"]["next"]).json()
    places = [(record["partition_id"], record["offset"]) for record in returned["data"]]
    assert (places, returned["has_more"]) == ([(1, 7), (1, 8), (1, 9)], False)
