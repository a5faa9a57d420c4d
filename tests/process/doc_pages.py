"""Turns a page of the documentation into a script for bash that does what the page says, in its
order, and runs it.

    ```              commands. If a line begins with `$ `, the lines below it are its output
    ```python        a script; or, with `def test_`, tests, which run at the end of the page
    ```python ini …  a file, if the first line is a comment with its name: `# shop.py`. Another
                     block with this name is added to the file
    ```text          nothing to run

Comments in the page, which readers do not see, say the rest:

    <!-- not run: it needs Java -->         the next block is not run, and why
    <!-- in another terminal -->            the next block runs in the background
    <!-- in another terminal, until Ctrl-C -->   the next block is one command that runs in a
                                            pseudo-terminal. The file `$SCREEN` collects its output
    <!-- after Ctrl-C -->                   presses Ctrl-C there. The command must succeed, and have
                                            printed the next block, apart from its numbers
    <!-- run: klamm up --detach -->         more commands
    <!-- until: klamm status -->            more commands, repeated until they succeed
    <!-- long: it sends for an hour -->     only `make test-long` runs the page
    <!-- needs Docker -->                   tests/docker runs the rest of this section, as a script
                                            of its own
    <!-- needs Kubernetes -->               only `make test-kubernetes` runs this page
"""

import os
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.deadline import PROCESSES_S

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs" / "reference" / "command-line.md"
"""Its blocks are unordered examples, which tests/unit/klamm_tools/cli/test_examples.py parses."""
PAGES = sorted(
    {ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")}
    - {EXAMPLES}
)

NOT_RUN = "not run: "
IN_BACKGROUND = "in another terminal"
UNTIL_CTRL_C = "in another terminal, until Ctrl-C"
AFTER_CTRL_C = "after Ctrl-C"
RUN = "run:"
UNTIL = "until:"
LONG = "long: "
DOCKER = "needs Docker"
KUBERNETES = "needs Kubernetes"

_PART = re.compile(
    r"^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```$|<!-- (?P<comment>.*?)\s*-->",
    re.MULTILINE | re.DOTALL,
)
_FILE = re.compile(r"# ([\w./-]+\.\w+)\n")
_TEST = re.compile(r"^(async )?def test_", re.MULTILINE)
_ID = re.compile(r"(?<![\w-])[\w-]{22}(?![\w-])")
_NUMBER = re.compile(r"^\d+$|(?<!\S)\d+(?= [a-z])|(\d+)")
"""The group has numbers that may differ."""
_ANY_NUMBER = re.compile(r"\d+(,\d{3})*")
_TERMINAL_CODE = re.compile(r"\x1b\[[\d;]*[A-Za-z]")

SCREEN = "terminal-screen.txt"

COMMANDS = os.environ.get("COMMANDS") or str(Path(sys.executable).parent)
PAGE_S = 300.0
"""The time limit of a page, which may build the image and restart many containers. It is below
pytest's limit, so that a page that hangs shows its output."""
LONG_S = 1_800.0
"""The time limit of a page that says that it takes long."""
ALONE = ("unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc")
"""Runs a command so that all processes that it has started end with it."""
WITH_PORTS = (*ALONE, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
"""The same with a network of its own, where all ports are free."""


@dataclass(frozen=True, slots=True)
class Block:
    """A block of code, or a comment with commands."""

    line: int
    language: str
    code: str
    comment: str = ""
    """The comment before the block."""

    @property
    def runs(self) -> bool:
        if self.comment == AFTER_CTRL_C:
            return True
        return self.language != "text" and not self.comment.startswith(NOT_RUN)

    @property
    def file(self) -> str:
        """The name of the file that this is; or empty."""
        if self.language and (name := _FILE.match(self.code)):
            return name[1]
        is_test = self.language == "python" and _TEST.search(self.code)
        return f"test_line_{self.line}.py" if is_test else ""

    def mistake(self) -> str:
        """Why it is unknown what to do with this block; or empty."""
        if self.comment in (UNTIL_CTRL_C, AFTER_CTRL_C):
            return ""
        if self.comment not in ("", IN_BACKGROUND) and not re.match(f"{NOT_RUN}.", self.comment):
            return f"there is no comment {self.comment!r}"
        if self.runs and self.language not in ("", "python") and not self.file:
            return f"{self.language} is no file and does not run, and no comment says why"
        return ""

    def shown(self) -> Iterator[tuple[str, str, str]]:
        """For each command after `$ `: a name for a file with its output, the command, and the
        output that the page shows."""
        for number, part in enumerate(re.split(r"^\$ ", self.code, flags=re.MULTILINE)[1:]):
            command, _, output = part.partition("\n")
            yield f"output-{self.line}-{number}.txt", command, output

    def script(self) -> str:
        """For bash."""
        if self.file:
            return f"mkdir -p $(dirname {self.file})\n{_append(self.file, self.code)}"
        if self.language == "python":
            name = f"line_{self.line}.py"
            return f"{_append(name, self.code)}python {name}\n"
        if self.comment == IN_BACKGROUND:
            output = f"$HERE/terminal-{self.line}.txt"
            return f"{{ {self.code}}} > {output} 2>&1 || echo line {self.line} >> $HERE/failed &\n"
        if self.comment == UNTIL_CTRL_C:
            command = shlex.quote(f"exec {self.code}")
            return (
                f"SCREEN=$HERE/{SCREEN}; mkfifo $HERE/keyboard; exec 9<> $HERE/keyboard\n"
                f"script --quiet --return --command {command} /dev/null <&9 > $SCREEN 2>&1 "
                f"|| echo line {self.line} >> $HERE/failed &\nTERMINAL=$!\n"
            )
        if self.comment == AFTER_CTRL_C:
            return "printf '\\003' >&9; wait $TERMINAL\n"
        if not self.code.startswith("$ "):
            return self.code
        return "".join(
            f"{{ {command}\n}} > $HERE/{file} 2>&1 || true\ncat $HERE/{file}\n"
            if output
            else f"{command}\n"
            for file, command, output in self.shown()
        )


def comments(text: str) -> list[str]:
    return [part["comment"] for part in _PART.finditer(text) if part["comment"]]


def _wait_for(condition: str) -> str:
    """Bash that repeats a command until it succeeds. It ends the script if a background command
    fails, or after `PROCESSES_S`."""
    return f"""DEADLINE=$((SECONDS + {PROCESSES_S:.0f}))
until {condition}; do
  test ! -e $HERE/failed
  if ((SECONDS >= DEADLINE)); then echo "Gave up after {PROCESSES_S:.0f} s."; exit 1; fi
  sleep 0.3
done
"""


def blocks(text: str) -> list[Block]:
    """The blocks of a page, in their order."""
    found = []
    before = ""
    for part in _PART.finditer(text):
        line = text.count("\n", 0, part.start()) + 1
        comment = part["comment"]
        if comment is None:
            found.append(Block(line, part["language"], textwrap.dedent(part["code"]), before))
            before = ""
        elif comment.startswith(RUN):
            found.append(Block(line, "", f"{comment.removeprefix(RUN).strip()}\n"))
        elif comment.startswith(UNTIL):
            condition = comment.removeprefix(UNTIL).strip()
            found.append(Block(line, "", _wait_for(condition)))
        elif not comment.startswith((LONG, DOCKER, KUBERNETES)):
            before = comment
    return found


def split_at_docker(text: str) -> tuple[str, str]:
    """Split a page into the part that needs no Docker, and the part that does. The latter goes from
    its comment to the next heading that is not a subheading. Both keep their line numbers."""
    plain = []
    with_docker = []
    level = 0
    docker_level = 0
    in_block = False
    for line in text.splitlines():
        in_block ^= line.lstrip().startswith("```")
        if not in_block and (heading := re.match("#+(?= )", line)):
            level = len(heading[0])
            if level <= docker_level:
                docker_level = 0
        elif line == f"<!-- {DOCKER} -->":
            docker_level = level
        plain.append("" if docker_level else line)
        with_docker.append(line if docker_level else "")
    return "\n".join(plain), "\n".join(with_docker)


def script(text: str) -> str:
    """What a page says, for bash. `$HERE` is an empty directory, in which it begins."""
    runs = [block for block in blocks(text) if block.runs]
    parts = [f"# line {block.line}\n{block.script()}" for block in runs]
    if any(Path(block.file).name.startswith("test_") for block in runs):
        parts.append("pytest\n")
    return "\n".join((*parts, "test ! -e $HERE/failed\n"))


def missing(shown: str, output: str) -> list[str]:
    """The lines that a page shows, but a command did not print. Ids and numbers may differ, but not
    counts: `600 acknowledged`. The line `…` stands for any others, and ` …` for the rest of a
    line."""
    printed = {_without_variables(line) for line in output.splitlines()}

    def is_printed(line: str) -> bool:
        if line.endswith(" …"):
            return any(other.startswith(_without_variables(line[:-2])) for other in printed)
        return line == "…" or _without_variables(line) in printed

    return [line for line in shown.splitlines() if not is_printed(line)]


def _without_variables(line: str) -> str:
    line = _ID.sub("ID", re.sub("-{4,}", "----", line.strip("= ")))
    line = _NUMBER.sub(lambda number: "N" if number[1] else number[0], line)
    return " ".join(line.split())


def _append(file: str, code: str) -> str:
    return f"cat >> {file} <<'END OF BLOCK'\n{code}END OF BLOCK\n"


def pages(*, with_docker: bool) -> Iterator[Any]:
    """Test parameters: of each page, the part that needs Docker, or the other part."""
    for path in PAGES:
        text = split_at_docker(path.read_text())[with_docker]
        if KUBERNETES in comments(text):
            continue
        if any(block.runs for block in blocks(text)):
            name = str(path.relative_to(ROOT))
            marks = [] if with_docker else [pytest.mark.xdist_group(name)]
            if any(comment.startswith(LONG) for comment in comments(text)):
                marks += [pytest.mark.long, pytest.mark.timeout(2 * LONG_S)]
            yield pytest.param(text, id=name, marks=marks)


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
    path = tmp_path / "page.sh"
    path.write_text(before + script(text))
    is_long = any(comment.startswith(LONG) for comment in comments(text))
    limit_s = LONG_S if is_long else PAGE_S
    done = subprocess.run(
        ["timeout", "-s", "KILL", str(limit_s), *alone, "bash", "-evo", "pipefail", path],
        cwd=here,
        env={
            **{key: value for key, value in os.environ.items() if not key.startswith("PYTEST")},
            "PATH": f"{COMMANDS}:{os.environ['PATH']}",
            "HOME": str(home),
            "TMPDIR": str(home),
            "HERE": str(here),
            "CLONE": str(ROOT),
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
        for block in blocks(text)
        if block.runs
        for file, command, shown in block.shown()
        if shown
        for line in missing(shown, (here / file).read_text())
    ] == [], done.stdout
    for block in blocks(text):
        if block.comment == AFTER_CTRL_C:
            screen = _TERMINAL_CODE.sub("", (here / SCREEN).read_text())
            shown = _ANY_NUMBER.sub("N", block.code)
            assert missing(shown, _ANY_NUMBER.sub("N", screen)) == [], screen
