"""Boundary values and odd spellings for config keys, strings and quotas.

Many of them are invalid. The tests leave it to the controller to decide what it accepts, and then
check that whatever it has accepted can be used.
"""

import math
import sys
from collections.abc import Callable, Mapping

from klamm.config.keys import ConfigKey, Kind

QUOTAS = (0.0, 5e-324, 1e-9, 1.0, 2.0**31 - 1, 2.0**62, sys.float_info.max, math.inf, math.nan)

TEXTS = (
    "",
    " ",
    "\0",
    "a\n%s{}",
    "::1%1",
    "::/0",
    "é" * 249,
    "😀" * 1_024,
    "x" * 32_767,
    "😀" * 32_767,
    "x" * 1_500_000,
)
"""The long ones are at the limits of names and values, in characters, and at that of a request."""

_STRUCTURED_TEXTS = (
    "*,",
    "0:1, 00:2,,\u0661:\u0663",
    "0:1," * 8_000,
    "9" * 4_000 + ":1",
    "9" * 5_000 + ":1",
    "by_duration:P999999999D",
    "::1:\u0663",
    "client_id=" + "(" * 2_000,
)
"""For the keys whose values have a syntax of their own, such as lists of throttled replicas."""

_ARABIC_DIGITS = {ord(str(digit)): 0x660 + digit for digit in range(10)}

SPELLINGS: Mapping[str, Callable[[str], str]] = {
    "spaces": lambda text: f" {text}\n",
    "separator": lambda text: f"{text}\x1f",
    "long padding": lambda text: text.rjust(32_767, "\u2003"),
    "plus sign": lambda text: f"+{text}" if text.isdecimal() else text,
    "Arabic digits": lambda text: text.translate(_ARABIC_DIGITS) if text.isdecimal() else text,
}
"""Ways to write a config value that do not change its meaning, and that a log may contain."""


def odd_values(key: ConfigKey) -> list[str]:
    """Values for a key, derived from its definition."""
    match key.kind:
        case Kind.INT | Kind.LONG | Kind.DOUBLE:
            found = [*map(str, key.bounds), "0", "1", "-1", "1_0", "nan", "5e-324", "1f"]
        case Kind.BOOLEAN:
            found = ["false", "TRUE"]
        case _ if key.allowed:
            found = [*key.allowed, "", ","]
        case _:
            found = [*TEXTS, *_STRUCTURED_TEXTS]
    usual = key.default or found[0]
    return [*(spell(usual) for spell in SPELLINGS.values()), *found]
