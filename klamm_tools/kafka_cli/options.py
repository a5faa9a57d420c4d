"""Parses the command lines of Kafka's tools.

Kafka's tools use two styles. Most take a flat list of options (`ToolParser`), while newer tools
have subcommands (`SubcommandParser`). Both exit with status 1 on a usage error.
"""

import argparse
import re
import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NoReturn

from klamm_tools.kafka_cli.command import ToolError, no_effect, print_stderr

KAFKA_VERSION = "4.4.0"
"""The Apache Kafka version whose tools these imitate."""

_MESSAGES = (
    (re.compile(r"argument --(\S+): expected .*"), r"Option \1 requires an argument"),
    (
        re.compile(r"argument --(\S+): invalid \S+ value: '(.*)'"),
        r"Cannot parse argument '\2' of option \1",
    ),
    (re.compile(r"argument --\S+: (.*)", re.DOTALL), r"\1"),
)
"""Kafka's equivalents of argparse's messages."""

_ZOOKEEPER_OPTIONS = ("zookeeper", "authorizer-properties")
"""Options from older Kafka releases, which many scripts still use."""


class _StoreOnce(argparse.Action):
    """Stores the value of an option that may be set only once."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, value: Any, *_: Any
    ) -> None:
        if getattr(namespace, self.dest) is not self.default:
            name = self.option_strings[0].lstrip("-")
            raise argparse.ArgumentError(
                self, f"Found multiple arguments for option {name}, but you asked for only one"
            )
        setattr(namespace, self.dest, value)


class ToolParser(argparse.ArgumentParser):
    """Parses options without subcommands, like `kafka-topics`. An option may be abbreviated, and
    may have one dash instead of two."""

    def __init__(self, name: str, description: str) -> None:
        super().__init__(
            prog=name,
            usage=f"{name} OPTION…",
            description=description,
            add_help=False,
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        self.register("action", None, _StoreOnce)
        self.add_argument("--help", action="help", help="Print this help.")
        self.add_argument(
            "--version", action="version", version=KAFKA_VERSION, help="Print Kafka's version."
        )

    def add_properties(self, name: str, text: str) -> None:
        """Add an option that may be repeated, with this help."""
        self.add_argument(f"--{name}", action="append", metavar="KEY=VALUE", help=text)

    def add_connection(self, *, is_required: bool = True) -> None:
        """Add the options that `command.run_with_client` reads."""
        self.add_argument(
            "--bootstrap-server",
            metavar="HOST:PORT,…",
            help=f"{'REQUIRED: ' if is_required else ''}The brokers to connect to.",
        )
        self.add_argument(
            "--command-config",
            metavar="FILE",
            help="A Kafka client configuration file: security.protocol, ssl.…, sasl.…",
        )

    def parse(self, arguments: Iterable[str]) -> argparse.Namespace:
        """Parse the options. Exits after --help, --version, and a mistake."""
        arguments = list(arguments)
        if not arguments:
            self.fail(f"{self.description}")
        words, stray_words = self._split_arguments(arguments)
        options = self.parse_args(words)
        for word in stray_words:
            # Leave out the value, which may be part of a password.
            name, equals, _ = word.partition("=")
            no_effect(f"'{name}{equals and '=…'}'", "it is neither an option nor an option's value")
        return options

    def _split_arguments(self, arguments: Sequence[str]) -> tuple[list[str], list[str]]:
        """The options as `--name` or `--name=value`, and the words that belong to no option.

        argparse alone would refuse these words, options with one dash, and values that begin with a
        dash. Kafka's parser accepts all of them.
        """
        words: list[str] = []
        stray_words: list[str] = []
        left = list(arguments)
        while left:
            word = left.pop(0)
            if word == "--":
                return words, stray_words + left
            if not _is_option(word):
                stray_words.append(word)
                continue
            name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
            option = self._resolve_option(name)
            count = self._option_string_actions[option].nargs
            if equals:
                words.append(f"{option}={value}")
            elif left and (count is None or (count == "?" and not _is_option(left[0]))):
                words.append(f"{option}={left.pop(0)}")
            else:
                words.append(option)
        return words, stray_words

    def _resolve_option(self, name: str) -> str:
        """Resolve an option's name or abbreviation. Exits unless exactly one option matches."""
        known = self._option_string_actions
        if f"--{name}" in known:
            return f"--{name}"
        if name in _ZOOKEEPER_OPTIONS:
            self.fail(
                f"{name} is not a recognized option, as in Kafka 4: use --bootstrap-server with "
                "the address of a running broker instead, such as localhost:9092."
            )
        matches = [option for option in known if option.startswith(f"--{name}")]
        if len(matches) != 1:
            self.fail(f"{name} is not a recognized option")
        return matches[0]

    def error(self, message: str) -> NoReturn:
        """Called by argparse."""
        for pattern, replacement in _MESSAGES:
            if pattern.fullmatch(message):
                message = pattern.sub(replacement, message)
                break
        self.fail(message)

    def fail(self, message: str) -> NoReturn:
        """Exit because of a usage error. Kafka prints all options after the message, but here the
        message stays the last thing on the screen."""
        print_stderr(f"{message}\n`{self.prog} --help` shows all options.")
        sys.exit(1)

    def require(self, options: argparse.Namespace, *names: str) -> None:
        """Exit if one of these options is missing."""
        for name in names:
            if not is_set(options, name):
                self.fail(f'Missing required argument "[{name}]"')

    def forbid(self, options: argparse.Namespace, used: str, *others: str) -> None:
        """Exit if the option `used` is combined with one of the others."""
        for other in others:
            if is_set(options, used) and is_set(options, other):
                self.fail(f'Option "[{used}]" can\'t be used with option "[{other}]"')

    def warn_without(self, options: argparse.Namespace, needs: Mapping[str, Sequence[str]]) -> None:
        """Warn about options that have no effect because an option that they depend on is missing.
        Kafka's tools ignore them, so they are not errors."""
        for name, others in needs.items():
            if is_set(options, name) and not any(is_set(options, other) for other in others):
                no_effect(
                    f"--{name}", f"it requires {' or '.join(f'--{other}' for other in others)}"
                )

    def warn_with(self, options: argparse.Namespace, used: str, *overridden: str) -> None:
        """Say which of the `overridden` options have no effect, because `used` is set."""
        for name in overridden:
            if is_set(options, used) and is_set(options, name):
                no_effect(f"--{name}", f"--{used} is set")


class SubcommandParser(argparse.ArgumentParser):
    """Parses subcommands with options, like `kafka-transactions`. argparse prints the same messages
    as Kafka's parsing library, which was modelled on it."""

    def exit(self, status: int = 0, message: str | None = None) -> NoReturn:
        super().exit(min(status, 1), message)


def is_set(options: argparse.Namespace, name: str) -> bool:
    """Whether the command line has this option: its name without the two dashes."""
    value = getattr(options, attribute(name))
    return value is not None and value is not False  # 0 is a value, although it equals False.


def _is_option(word: str) -> bool:
    return word.startswith("-") and word != "-" and not word[1:].isdecimal()


def attribute(name: str) -> str:
    """The attribute for an option: `producer_config` for `producer.config`."""
    return name.replace("-", "_").replace(".", "_")


def topic_pattern(text: str) -> re.Pattern[str]:
    """Compile an option's regular expression for topics, in which a comma separates alternatives.

    Raises:
        ToolError: It is invalid.
    """
    expression = text.strip().replace(",", "|").replace(" ", "").strip("\"'")
    try:
        with warnings.catch_warnings(action="ignore"):
            return re.compile(expression)
    except re.error:
        raise ToolError(f"{expression} is an invalid regex.") from None
