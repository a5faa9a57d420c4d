"""The commands and options in examples exist, in the documentation and in the help texts. So do
those that messages advise.

tests/process/tools/test_doc_pages.py runs most of them.
"""

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from docgen.command_line import reference_markdown
from klamm.quorum_status import wording
from klamm.quorum_status.reasons import NoVote, NoVoteReason
from klamm_tools.cli.app import app
from tests.process.doc_pages import PAGES, blocks

COMMAND = re.compile(
    r"(?:^|[|&(] |\$ |docker exec \S+ )klamm ((?:[^|&;>)#'\"\n]|'.*?'|\".*?\")+)", re.MULTILINE
)
MENTION = re.compile(r"`klamm\s([^`]+)`")
ROOT = Path(__file__).parents[4]


def examples() -> list[str]:
    pages = (reference_markdown(), *(page.read_text() for page in PAGES))
    code = "\n".join(block.code for page in pages for block in blocks(page) if block.language == "")
    return sorted({command.strip() for command in COMMAND.findall(code.replace("\\\n", ""))})


@pytest.mark.slow
@pytest.mark.parametrize("example", examples())
def test_an_example_can_be_parsed(example: str) -> None:
    command: Any = get_command(app)
    words = shlex.split(example)
    while hasattr(command, "commands"):
        command = command.get_command(None, words.pop(0))
    command.make_context("klamm", words)


def sentences() -> Iterator[str]:
    """The pages, and all strings of the code. Each value in an f-string is replaced by `…`."""
    yield from (page.read_text() for page in PAGES)
    for reason in NoVoteReason:
        for is_id_taken in (False, True):
            yield wording.no_vote(1, NoVote(reason=reason, is_id_taken=is_id_taken))
    for package in ("broker", "controller", "klamm", "klamm_tools"):
        sources = (path.read_text() for path in (ROOT / package).rglob("*.py"))
        trees = (ast.parse(source) for source in sources if "`klamm" in source)
        for node in (node for tree in trees for node in ast.walk(tree)):
            if isinstance(node, ast.JoinedStr):
                parts = (getattr(part, "value", "") for part in node.values)
                yield "".join(part if isinstance(part, str) else "…" for part in parts)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value


def is_possible(mention: str) -> bool:
    """Whether the command exists, and has these options. Its arguments may be left out."""
    command: Any = get_command(app)
    words = mention.split()
    while hasattr(command, "commands") and words and words[0].isalpha():
        command = command.get_command(None, words.pop(0))
        if command is None:
            return False
    if hasattr(command, "commands"):  # A group, or a command whose name is not known.
        return True
    known = {name for option in command.params for name in (*option.opts, *option.secondary_opts)}
    return set(re.findall(r"(?<!\S)--[a-z-]+", mention.partition(" -- ")[0])) <= {*known, "--help"}


@pytest.mark.slow
def test_the_commands_that_sentences_mention_exist() -> None:
    mentions = {mention for sentence in sentences() for mention in MENTION.findall(sentence)}
    assert "quorum recover --help" in mentions
    assert [mention for mention in sorted(mentions) if not is_possible(mention)] == []
