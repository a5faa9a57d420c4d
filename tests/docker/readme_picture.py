"""Takes the README's picture of the web console, after the README's own steps with Compose.

    python -m tests.docker.readme_picture

It needs Docker, Compose, `chromium` and `chromedriver`. It removes a cluster that was started
from `deploy/docker-compose.yml`, with its data.
"""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from selenium import webdriver
from selenium.webdriver.common.by import By

from tests.deadline import until
from tests.docker.engine import OLD_COMPOSE, ROOT, compose_command, docker
from tests.process.browser import browser_at

PICTURE = ROOT / "docs" / "console.png"
CONSOLE = "http://localhost:19099"
HEADING = "## Run a quorum with Docker Compose"
STEP_TIMEOUT_S = 1_800
WIDTH = 1_280
"""In pixels."""

METADATA_CHANGES = 25
"""The picture is taken after the check has made this many changes, well after the failovers."""

EXPECTED = {
    "verdict": r"active controller is controller-[23]",
    "controllers": r"controller-1 1 unreachable",
    "brokers": r"broker-4 fenced",
    "timeline": r"(?s)controller-1 replaced after.*leader change",
}
"""What the page shows after the failovers: a regular expression for each id of an element."""


def main() -> None:
    section = (ROOT / "README.md").read_text().partition(HEADING)[2]
    start, verify, kill, *_ = re.findall(r"(?ms)^```\n(.*?)^```", section)
    remove_cluster()
    try:
        run_step(start)
        with (
            TemporaryDirectory() as profile,
            browser_at(CONSOLE, Path(profile)) as page,
            running_check(verify),
        ):
            until(lambda: metadata_changes(page) > 0, "the check's metadata changes")
            run_step(kill)
            until(lambda: shows(page, EXPECTED), "both failovers")
            until(lambda: metadata_changes(page) >= METADATA_CHANGES, "the check to continue")
            save_picture(page)
    finally:
        remove_cluster()


def shell(commands: str) -> list[str]:
    prelude = "" if compose_command() == ["docker", "compose"] else OLD_COMPOSE
    return ["bash", "-ec", prelude + commands]


def run_step(commands: str) -> None:
    subprocess.run(shell(commands), cwd=ROOT, check=True, timeout=STEP_TIMEOUT_S)


@contextmanager
def running_check(command: str) -> Iterator[None]:
    """Run the README's `klamm verify` during the block."""
    with subprocess.Popen(shell(command), cwd=ROOT, stdin=subprocess.DEVNULL):
        try:
            yield
        finally:
            one_off = "label=com.docker.compose.oneoff=True"
            found = docker("ps", "-q", "--filter", one_off, "--filter", "network=klamm")
            for container in found.split():
                docker("kill", container)


def remove_cluster() -> None:
    run_step("docker compose -f deploy/docker-compose.yml down -v -t 0")


def shows(page: webdriver.Chrome, patterns: dict[str, str]) -> bool:
    return all(
        re.search(pattern, page.find_element(By.ID, name).text)
        for name, pattern in patterns.items()
    )


def metadata_changes(page: webdriver.Chrome) -> int:
    """How many of the check's config changes the history shows."""
    timeline = page.find_element(By.ID, "timeline").text
    return sum(map(int, re.findall(r"configs of klamm-verify\S+ (\d+) times", timeline)))


def save_picture(page: webdriver.Chrome) -> None:
    """Save the page from its top to the end of the partitions."""
    page.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
    screen = {"width": WIDTH, "height": 0, "deviceScaleFactor": 1, "mobile": False}
    page.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
    partitions = page.find_element(By.CSS_SELECTOR, "section:has(#topics)").rect
    screen["height"] = round(partitions["y"] + partitions["height"]) + 8
    page.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
    page.save_screenshot(str(PICTURE))


if __name__ == "__main__":
    main()
