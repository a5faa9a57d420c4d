"""Other people's text stays text."""

import json
import sys

import pytest

from klamm_tools.kafka_cli.output import print_rows, say
from klamm_tools.terminal import ProgressLine, printable, printable_json, record_writer


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Zürich 注文 a\\b", "Zürich 注文 a\\b"),
        ("a\nb\r\tc", r"a\nb\r\tc"),
        ("\x1b]0;x\x07\x9b0m\x7f", r"\x1b]0;x\x07\x9b0m\x7f"),
        ("a\u2028\u202eb\udc80", r"a\u2028\u202eb\udc80"),
    ],
    ids=ascii,
)
def test_names(text: str, shown: str) -> None:
    assert printable(text) == shown
    encoded = printable_json(json.dumps([text], ensure_ascii=False))
    assert encoded.isprintable()
    assert json.loads(encoded) == [text]


@pytest.mark.parametrize("is_terminal", [False, True])
def test_records(
    is_terminal: bool, capsysbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    record = "ü\tb\r\nc\rd\n\x1b[0m\x9b".encode() + b"\x9b"
    record_writer()(record)
    escaped = "ü\tb\r\nc\\rd\n\\x1b[0m\\x9b\\x9b".encode()
    assert capsysbinary.readouterr().out == (escaped if is_terminal else record)


def test_kafkas_tools_print_no_line_for_a_name(capsys: pytest.CaptureFixture[str]) -> None:
    say("\tGroup: a\r\nb\x1b", "c", sep="\n")
    print_rows(["GROUP"], [["a\n\tb"]])
    assert capsys.readouterr().out == "\tGroup: a\\r\\nb\\x1b\nc\n\nGROUP\na\\n\\tb\n"


@pytest.mark.parametrize("is_terminal", [False, True])
def test_progress_is_only_for_a_terminal(
    is_terminal: bool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    line = ProgressLine()
    for text in ("", "1 of 2", "", ""):
        line.show(text)
    assert capsys.readouterr().err == ("\r\x1b[K1 of 2\r\x1b[K" if is_terminal else "")
