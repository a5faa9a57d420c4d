"""The web console's lists follow new rows until the user scrolls away, whatever the timing.

These tests use `follow.js` on a list of their own, so that they decide in which frame a row
arrives. They need Chromium and its driver on the PATH, and are skipped without them.
"""

import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

import klamm_tools.http
from tests.process.browser import BROWSER, DRIVER, browser_at

pytestmark = [
    pytest.mark.process,
    pytest.mark.system,
    pytest.mark.skipif(BROWSER is None or DRIVER is None, reason="needs chromium and chromedriver"),
]

STATIC = Path(klamm_tools.http.__file__).with_name("static")

CREATE_LIST = """
    document.body.innerHTML = `<div id="box" tabindex="0" style="height: 200px; overflow: auto">
                                 <div id="rows"></div></div>`;
    window.addRow = () => rows.insertAdjacentHTML("beforeend", `<div style="height: 20px">a</div>`);
    for (let count = 0; count < 50; count++) addRow();
    const {followEnd} = await import("/follow.js");
    followEnd(box, "y", isFollowing => window.isFollowing = isFollowing);
"""


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    handler = partial(SimpleHTTPRequestHandler, directory=str(STATIC))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}/follow.js"
            with browser_at(url, tmp_path_factory.mktemp("browser")) as chromium:
                yield chromium
        finally:
            server.shutdown()


@pytest.fixture
def page(browser: webdriver.Chrome) -> webdriver.Chrome:
    """A page whose list is five times as high as its box, and follows its end."""
    browser.refresh()
    run(browser, CREATE_LIST)
    assert is_following(browser)
    return browser


def run(page: webdriver.Chrome, script: str) -> None:
    """Run a script, and wait for the frames that report its resizing and scrolling."""
    frames = "for (let count = 0; count < 3; count++) await new Promise(requestAnimationFrame)"
    page.execute_script(f"return (async () => {{ {script}; {frames} }})()")


def is_following(page: webdriver.Chrome) -> bool:
    """Whether a new row is scrolled into view. The page must have been told the same."""
    run(page, "addRow()")
    is_at_end = page.execute_script("return box.scrollTop + box.clientHeight >= box.scrollHeight")
    assert page.execute_script("return isFollowing") == is_at_end
    return bool(is_at_end)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param("rows.firstChild.remove(); addRow()", id="a new row replaces the oldest"),
        pytest.param("rows.firstChild.remove(); addRow(); addRow()", id="two rows replace one"),
        pytest.param("rows.lastChild.remove()", id="a row is removed"),
        pytest.param("box.scrollTop -= 1; addRow()", id="the position is rounded"),
        pytest.param("box.style.height = '100px'", id="the box shrinks"),
        pytest.param("box.style.height = '400px'", id="the box grows"),
    ],
)
def test_a_list_keeps_following_when_it_changes(page: webdriver.Chrome, change: str) -> None:
    run(page, change)
    assert is_following(page)


def test_scrolling_back_counts_in_the_frame_of_a_new_row(page: webdriver.Chrome) -> None:
    run(page, "box.scrollTop = 100; addRow()")
    assert not is_following(page)


def test_a_key_stops_following_while_rows_keep_arriving(page: webdriver.Chrome) -> None:
    run(page, "(function addRows() { addRow(); requestAnimationFrame(addRows) })()")
    page.find_element(By.ID, "box").send_keys(Keys.HOME)
    assert not is_following(page)


def test_a_key_that_only_selects_text_keeps_following(page: webdriver.Chrome) -> None:
    run(page, "box.dispatchEvent(new KeyboardEvent('keydown', {key: 'Home', shiftKey: true}))")
    assert is_following(page)


def test_the_row_being_read_stays_when_the_oldest_is_removed(page: webdriver.Chrome) -> None:
    run(page, "box.scrollTop = 100")
    run(page, "rows.firstChild.remove(); addRow()")
    assert page.execute_script("return box.scrollTop") == 80


def test_scrolling_to_the_end_resumes_following(page: webdriver.Chrome) -> None:
    run(page, "box.scrollTop = 100")
    assert not is_following(page)
    run(page, "box.scrollTop = box.scrollHeight")
    assert is_following(page)
