"""Examples in Java, Go and JavaScript, each run where its toolchain is."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.commands import klamm
from tests.process.toolchains import fetched, run

pytestmark = [pytest.mark.process, pytest.mark.long]

COMMANDS = {
    "java": ("mvn -q -B dependency:go-offline", "mvn -q -B test"),
    "go": ("go mod download", "go test -count=1 ./..."),
    "javascript": ("npm install --no-audit --no-fund --no-package-lock", "npm test"),
}


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = str(tmp_path_factory.mktemp("http"))
    status, said, complaint = klamm(
        *("up", "--detach", "--http-listen", "127.0.0.1:0", "--dir", directory, "--base-port", "0")
    )
    assert status == 0, complaint
    yield said.split()[-1].rstrip("/")
    assert klamm("down", "--dir", directory)[0] == 0


@pytest.mark.parametrize("language", COMMANDS)
def test_an_order_is_paid_once(language: str, address: str, tmp_path: Path) -> None:
    fetch, test = COMMANDS[language]
    project = fetched(f"any-language/{language}", fetch, tmp_path)
    done = run(project, test.split(), KLAMM=address)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_sweep_finds_the_order_that_is_written_twice(tmp_path: Path) -> None:
    fetch, test = COMMANDS["javascript"]
    project = fetched("swept", fetch, tmp_path)
    sweep = (sys.executable, "-m", "klamm_tools.cli", "sweep", "--exactly-once", "--")
    done = run(project, [*sweep, *test.split()])
    assert done.returncode == 1, done.stdout + done.stderr
    assert "written twice if the response to the 1st Produce for orders is lost" in done.stdout
    source = project / "orders.test.js"
    source.write_text(source.read_text().replace("producer()", "producer({idempotent: true})"))
    done = run(project, [*sweep, *test.split()])
    assert done.returncode == 0, done.stdout + done.stderr
