"""Reads the files that the options of Kafka's tools name."""

import json
from typing import Any, NoReturn

from klamm.common import text_files
from klamm_tools.kafka_cli.command import ToolError, log

DATA_BYTES_MAX = 100 * 1024 * 1024
"""The limit for a file with partitions, offsets or payloads."""

INTEGER_RANGE = range(-(2**31), 2**31)
LONG_RANGE = range(-(2**63), 2**63)


def read_data(path: str) -> str:
    """The text of a JSON or CSV file.

    Raises:
        ToolError: It cannot be read. The message is Kafka's, and the cause is logged.
    """
    try:
        return text_files.read_text(path, DATA_BYTES_MAX)
    except OSError as error:
        log("ERROR", f"Cannot read {path}: {error.strerror}")
        raise ToolError(f"Unable to read file {path}") from error


def parse_json(text: str, message: str = "The input string is not a valid JSON") -> Any:
    """The value in a JSON file.

    Raises:
        ToolError: With Kafka's `message`. The cause and its line are logged.
    """
    try:
        return json.loads(text, parse_constant=_refuse_constant)
    except (ValueError, RecursionError) as error:
        log("ERROR", f"The file is not valid JSON: {error}")
        raise ToolError(message) from error


def is_integer(value: object, allowed: range = INTEGER_RANGE) -> bool:
    """Whether a JSON value fits into a request's field."""
    return type(value) is int and value in allowed


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number")
