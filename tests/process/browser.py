"""A headless Chromium, for the web console."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from selenium import webdriver
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service

BROWSER = shutil.which("chromium")
DRIVER = shutil.which("chromedriver")


@contextmanager
def browser_at(url: str, profile: Path) -> Iterator[webdriver.Chrome]:
    """A browser that has opened a page, and keeps its data in the directory `profile`."""
    assert BROWSER is not None, "chromium is not on the PATH"
    assert DRIVER is not None, "chromedriver is not on the PATH"
    options = Options()
    options.binary_location = BROWSER
    for name in ("headless", "disable-gpu", "no-first-run", "disable-background-networking"):
        options.add_argument(f"--{name}")
    options.add_argument(f"--user-data-dir={profile}")
    options.add_argument("--window-size=1280,960")
    if os.geteuid() == 0:  # Chromium needs this to run as root.
        options.add_argument("--no-sandbox")
    with webdriver.Chrome(options, Service(DRIVER)) as browser:
        browser.get(url)
        yield browser
