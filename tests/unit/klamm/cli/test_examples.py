"""The commands and options in examples exist, in the documentation and in the help texts.

tests/process/tools/test_doc_pages.py runs most of them.
"""

import re
import shlex
from typing import Any

import pytest
from typer.main import get_command

from docgen.command_line import reference_markdown
from klamm.cli.app import app
from tests.process.doc_pages import PAGES, blocks

COMMAND = re.compile(
    r"(?:^|[|&(] |\$ |docker exec \S+ )klamm ((?:[^|&;>)#'\"\n]|'.*?'|\".*?\")+)", re.MULTILINE
)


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
