"""The page about past vulnerabilities names existing tests."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs" / "development" / "past-vulnerabilities.md"


@pytest.mark.slow
def test_each_named_test_exists() -> None:
    named = set(re.findall(r"`(test_\w+)`", PAGE.read_text()))
    code = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    assert named
    assert {row for row in named if f"def {row}(" not in code} == set()


def test_each_promise_of_the_security_page_names_a_test() -> None:
    section = (ROOT / "SECURITY.md").read_text().partition("## What is protected\n")[2]
    _, *items = re.split(r"^- ", section.partition("\n## ")[0], flags=re.MULTILINE)
    text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", " ".join(" ".join(items).split()))
    promises = re.split(r"(?<=\.) ", text)
    table = PAGE.read_text().partition("## The promises of SECURITY.md")[2]
    assert re.findall(r"^\| (.*) \| `test_", table, flags=re.MULTILINE) == promises


SECRETS = re.compile(r"password|proof|signature|stored|secret|nonce")


@pytest.mark.slow
def test_secrets_are_compared_in_constant_time() -> None:
    """With hmac.compare_digest instead of ==."""
    places = [
        *(ROOT / "klamm/security").glob("*.py"),
        ROOT / "broker/listener/authentication.py",
    ]
    found = [
        f"{path.name}:{node.lineno}"
        for path in places
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Compare)
        and any(isinstance(operator, ast.Eq | ast.NotEq) for operator in node.ops)
        and SECRETS.search(ast.unparse(node))
    ]
    assert found == []
