"""Everything that the documentation shows works as written: doc_pages.py says how a page is run.

To run one page: pytest tests/process/tools/test_doc_pages.py -k tutorial-pytest
With COMMANDS=DIR, the page uses the commands in this directory, and not those of the tests.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.deadline import PROCESSES_S
from tests.process import doc_pages

pytestmark = [pytest.mark.process, pytest.mark.system]

COMMANDS = os.environ.get("COMMANDS") or str(Path(sys.executable).parent)

LONG_S = 1_800.0
"""The time limit of a page that says that it takes long."""

ALONE = ("unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc")
"""Runs a command so that all processes that it has started end with it."""
WITH_PORTS = (*ALONE, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
"""The same with a network of its own, where all ports are free."""


def pages(*, with_docker: bool) -> Iterator[Any]:
    """Test parameters: of each page, the part that needs Docker, or the other part."""
    for path in doc_pages.PAGES:
        text = doc_pages.split_at_docker(path.read_text())[with_docker]
        if doc_pages.KUBERNETES in doc_pages.comments(text):
            continue
        if any(block.runs for block in doc_pages.blocks(text)):
            name = str(path.relative_to(doc_pages.ROOT))
            marks = [] if with_docker else [pytest.mark.xdist_group(name)]
            if any(comment.startswith(doc_pages.LONG) for comment in doc_pages.comments(text)):
                marks += [pytest.mark.long, pytest.mark.timeout(2 * LONG_S)]
            yield pytest.param(text, id=name, marks=marks)


@pytest.mark.parametrize("text", list(pages(with_docker=False)))
def test_a_page_works_as_written(text: str, tmp_path: Path) -> None:
    check_page(text, tmp_path, WITH_PORTS)


def check_page(text: str, tmp_path: Path, alone: tuple[str, ...], before: str = "") -> None:
    """Run a page, and compare the output with what the page shows.

    Args:
        text: The page.
        tmp_path: An empty directory.
        alone: The command that isolates the script: `ALONE` or `WITH_PORTS`.
        before: Lines for bash that run first.
    """
    if subprocess.run([*alone, "true"], capture_output=True, check=False).returncode:
        # `make release` sets COMMANDS, and must not pass without having run its pages.
        leave = pytest.fail if "COMMANDS" in os.environ else pytest.skip
        leave("this user cannot create namespaces for processes and networks")
    here = tmp_path / "here"
    home = tmp_path / "home"
    here.mkdir()
    home.mkdir()
    script = tmp_path / "page.sh"
    script.write_text(before + doc_pages.script(text))
    is_long = any(comment.startswith(doc_pages.LONG) for comment in doc_pages.comments(text))
    limit_s = LONG_S if is_long else PROCESSES_S
    done = subprocess.run(
        ["timeout", "-s", "KILL", str(limit_s), *alone, "bash", "-evo", "pipefail", script],
        cwd=here,
        env={
            **{key: value for key, value in os.environ.items() if not key.startswith("PYTEST")},
            "PATH": f"{COMMANDS}:{os.environ['PATH']}",
            "HOME": str(home),
            "TMPDIR": str(home),
            "HERE": str(here),
            "CLONE": str(doc_pages.ROOT),
            "PYTEST_ADDOPTS": "-o klamm_controllers=1",  # Three would only take longer.
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    others = "".join(f"\n{file.name}:\n{file.read_text()}" for file in here.glob("terminal-*"))
    assert done.returncode == 0, done.stdout + others
    assert [
        f"line {block.line}: `{command}` does not print {line!r}"
        for block in doc_pages.blocks(text)
        if block.runs
        for file, command, shown in block.shown()
        if shown
        for line in doc_pages.missing(shown, (here / file).read_text())
    ] == [], done.stdout
