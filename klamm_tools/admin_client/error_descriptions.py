"""Maps each error code to the exception name and description that Kafka's Java client uses.

The data is in `error_codes.tsv`, which is read only after an error so that commands start quickly.
"""

from functools import cache
from pathlib import Path
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm_tools.terminal import printable


class ErrorDescription(NamedTuple):
    exception: str
    """The class in Kafka's package org.apache.kafka.common.errors."""
    message: str


def describe(code: int) -> ErrorDescription:
    """Return an error code's description, or that of UNKNOWN_SERVER_ERROR for an unknown code."""
    return _descriptions().get(code, _descriptions()[ErrorCode.UNKNOWN_SERVER_ERROR])


def java_text(error: ApiError) -> str:
    """An error as Java prints it: the class, and the message."""
    exception = describe(error.code).exception
    return f"org.apache.kafka.common.errors.{exception}: {printable(error.message)}"


@cache
def _descriptions() -> dict[int, ErrorDescription]:
    text = Path(__file__).with_name("error_codes.tsv").read_text()
    rows = (line.split("\t") for line in text.splitlines() if not line.startswith("#"))
    return {int(code): ErrorDescription(exception, message) for code, exception, message in rows}
