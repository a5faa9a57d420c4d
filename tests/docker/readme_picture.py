"""Takes the README's picture of the web console, after the README's own steps with Compose.

    python -m tests.docker.readme_picture

It needs Docker, Compose, `chromium` and `chromedriver`. It removes a cluster that was started
from `deploy/docker-compose.yml`, with its data.
"""

import re
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from selenium import webdriver
from selenium.webdriver.common.by import By

from tests.deadline import until
from tests.docker.engine import OLD_COMPOSE, ROOT, compose_command
from tests.process.browser import browser_at

PICTURE = ROOT / "docs" / "console.png"
CONSOLE = "http://localhost:19099"
HEADING = "## Run a quorum with Docker Compose"
STEP_TIMEOUT_S = 1_800
WIDTH = 1_280
"""In pixels."""

EXPECTED = {
    "verdict": r"active controller is controller-[23]",
    "controllers": r"controller-1 1 unreachable",
    "brokers": r"broker-4 fenced",
    "timeline": r"(?s)controller-1 replaced after.*leader change",
}
"""What the page shows after the failovers: a regular expression for each id of an element."""


def main() -> None:
    section = (ROOT / "README.md").read_text().partition(HEADING)[2]
    start, _verify, kill, *_ = re.findall(r"(?ms)^```\n(.*?)^```", section)
    remove_cluster()
    try:
        run_step(start)
        with TemporaryDirectory() as profile, browser_at(CONSOLE, Path(profile)) as page:
            until(lambda: shows(page, {"topics": "orders"}), "the topic")
            run_step(kill)
            until(lambda: shows(page, EXPECTED), "both failovers")
            save_picture(page)
    finally:
        remove_cluster()


def run_step(commands: str) -> None:
    prelude = "" if compose_command() == ["docker", "compose"] else OLD_COMPOSE
    subprocess.run(
        ["bash", "-ec", prelude + commands], cwd=ROOT, check=True, timeout=STEP_TIMEOUT_S
    )


def remove_cluster() -> None:
    run_step("docker compose -f deploy/docker-compose.yml down -v -t 0")


def shows(page: webdriver.Chrome, patterns: dict[str, str]) -> bool:
    return all(
        re.search(pattern, page.find_element(By.ID, name).text)
        for name, pattern in patterns.items()
    )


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
