"""Reads and writes the files with commands and their results, and says which results are alike."""

import re
import shlex
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).parent

LOG_LINE = re.compile(
    r"\s+(at|Suppressed:) |\s+\.\.\. \d+ more|Caused by: |"
    r"\[(main\]|kafka-|consumer_)|"  # of the JVM
    r"\[\d{4}-\d\d-\d\d "
)
_HELP = re.compile(
    r"^(?:Option (?:\(\* = required\))? *Description|"
    r"`\S+ --help` shows all options|usage: kafka-)\b.*",
    re.MULTILINE | re.DOTALL,
)
"""What follows the message about a wrong option. Tools with subcommands print it in between."""
_THROWN = re.compile(r"\w+\.[\w.$]+(?:Exception|Error): (.*)")
_LISTS = re.compile(
    r"(?<=Configs: ).+|(?<= are ).+|(?<= are: ).+|(?<=operations \[).+(?=\])|(?<= options: ).+|"
    r"(?<=scenarios: \[).+(?=\])"
)
"""Kafka's tools print these in the order of hash maps."""
_MASKS = (
    (re.compile(r'(Exception in thread "main" )?\b(java|joptsimple)\.[\w.]+Exception: '), ""),
    (re.compile(r"(127\.0\.0\.1|localhost):\d+"), "HOST"),
    (re.compile(r"\b(?=[\w-]*[A-Z])(?=[\w-]*[a-z])[A-Za-z0-9_-]{22}(?![\w-])"), "UUID"),
    (re.compile(r"\d{13}"), "TIME"),
    (re.compile(r"(?m)^ \t(?=\(principal=)"), "\t"),  # The first line of `kafka-acls --add`.
    (re.compile(r'(?<="log_dirs":\[")/[^"]+|(?<= from log dir )\S+'), "DIR"),
    (re.compile(r"/tmp/\S+?/(?=\w+\.(?:json|csv))"), "TMP/"),
)


@dataclass
class Case:
    """One command. Placeholders: {bs} bootstrap server, {tmp} a directory with `files`."""

    run: str
    status: int = 0
    out: str = ""
    err: str = ""
    stdin: str = ""
    files: dict[str, str] = field(default_factory=dict)
    any_order: bool = False
    """The order of the lines is that of Java's hash maps."""
    klamm: str = ""
    """The reason why Klamm may answer differently."""

    def arguments(self, bootstrap_servers: str, directory: Path) -> list[str]:
        """The command's words. Files are written to the directory."""
        for name, text in self.files.items():
            (directory / name).write_text(text)
        tool, *words = shlex.split(self.run)
        if "{bs}" not in self.run:
            words = ["--bootstrap-server", "{bs}", *words]
        values = {"{bs}": bootstrap_servers, "{tmp}": str(directory)}
        return [
            tool,
            *(re.sub(r"\{(?:bs|tmp)\}", lambda match: values[match[0]], word) for word in words),
        ]

    def result(self, status: int, out: str, err: str) -> str:
        """A result without ids, addresses, times and lines of a log."""
        return f"exit {status}\n{self._plain(out)}\n--- stderr\n{self._plain(err)}"

    def _plain(self, text: str) -> str:
        for pattern, replacement in _MASKS:
            text = pattern.sub(replacement, text)
        text = _LISTS.sub(lambda match: ",".join(sorted(re.split(", ?", match[0]))), text)
        lines = without_log(text).splitlines()
        return "\n".join(sorted(lines) if self.any_order else lines)


def read(path: Path) -> list[Case]:
    return [Case(**row) for row in tomllib.loads(path.read_text())["case"]]


def config(path: Path) -> dict[str, str]:
    """What the file's node needs in its configuration."""
    keys: dict[str, str] = tomllib.loads(path.read_text()).get("config", {})
    return keys


def write(path: Path, cases: list[Case]) -> None:
    head, _, _ = path.read_text().partition("\n[[case]]")
    path.write_text(head + "".join(map(_toml, cases)))


def without_log(text: str, before: str = "") -> str:
    """What a tool has printed, without the log of the JVM, the help, and empty lines. The first
    line of a stack trace remains unless it repeats the message before it, which may be the end of
    `before`."""
    lines = [before.strip()]
    for line in map(str.rstrip, _HELP.sub("", text).splitlines()):
        thrown = _THROWN.match(line)
        if line and not LOG_LINE.match(line) and not (thrown and lines[-1].endswith(thrown[1])):
            lines.append(line)
    return "".join(f"{line}\n" for line in lines[1:])


def _toml(case: Case) -> str:
    lines = ["\n[[case]]"]
    for name, default in Case(run="").__dict__.items():
        value = getattr(case, name)
        if value == default:
            continue
        match value:
            case bool():
                lines.append(f"{name} = {str(value).lower()}")
            case int():
                lines.append(f"{name} = {value}")
            case dict():
                files = ", ".join(f"{_text(key)} = {_text(text)}" for key, text in value.items())
                lines.append(f"{name} = {{ {files} }}")
            case _:
                lines.append(f"{name} = {_text(value)}")
    return "\n".join(lines) + "\n"


def _text(value: str) -> str:
    if "\n" in value:
        return f"'''\n{value}'''"
    return f"'''{value}'''" if "'" in value else f"'{value}'"
