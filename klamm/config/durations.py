"""Durations in ISO 8601, as Java reads them: `P1DT2H30M`, `PT0.5S`, `-PT1M`."""

import re
from datetime import timedelta

_DURATION = re.compile(
    r"([-+]?)P(?=.)(?:([-+]?\d+)D)?"
    r"(?:T(?=.)(?:([-+]?\d+)H)?(?:([-+]?\d+)M)?"
    r"(?:([-+]?\d+(?:\.\d{0,9})?)S)?)?",
    re.IGNORECASE,
)


def duration_ms(text: str) -> int:
    """Parse an ISO 8601 duration, and return it in milliseconds.

    Raises:
        ValueError: The text is not a duration, or the duration is too long.
    """
    parts = _DURATION.fullmatch(text)
    if parts is None:
        raise ValueError("Text cannot be parsed to a Duration")
    sign, *numbers = parts.groups()
    days, hours, minutes, seconds = (float(number or 0) for number in numbers)
    try:
        length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
    except OverflowError:
        raise ValueError("Text cannot be parsed to a Duration") from None
    return round(length.total_seconds() * 1_000) * (-1 if sign == "-" else 1)
