"""The definition of a config key: its type, default and allowed values.

Names, types and defaults match Kafka's. Klamm's own keys begin with `klamm.`.

The metadata stores a value as the text that the request contained, so every reader must convert it
with `ConfigKey.parse`, as validation does. Python's `int`, for example, rejects some padding that
`parse` accepts. For the same reason, `parse` must keep accepting whatever it has ever accepted. A
new restriction belongs in `ConfigKey.violation`, which sees only the values that a request sets.

Source: https://kafka.apache.org/documentation/#brokerconfigs and #topicconfigs.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar, assert_never

INT_MAX = 2**31 - 1
LONG_MAX = 2**63 - 1

VALUE_BYTES_MAX = 2**15 - 1
"""The longest value that a request can set, in UTF-8: no longer string fits Kafka's protocol."""

SHORT_VALUE_BYTES_MAX = 256
"""The longest number, boolean or choice that a request can set. These values are parsed often, for
example for each topic in a failover, so they must not carry kilobytes of padding."""

Value = bool | int | float | str | tuple[str, ...]

Number = TypeVar("Number", int, float)

_JAVA_SUFFIX = re.compile(r"(?<=[\d.])[dDfF]$")
"""Kafka also reads numbers that are written as in Java's source: 0.5f."""


class Kind(Enum):
    """The types of Kafka's ConfigDef, with the names that users see."""

    BOOLEAN = "boolean"
    INT = "int"
    LONG = "long"
    DOUBLE = "double"
    STRING = "string"
    LIST = "list"
    PASSWORD = "password"  # noqa: S105 - the name of a type
    """Like STRING, but the value is never shown."""


class Scope(Enum):
    """Which nodes read a key. All nodes accept both kinds of key, so that they can share a file."""

    NODE = "both"
    BROKER = "broker"
    CONTROLLER = "controller"
    TOPIC = "topic"
    GROUP = "group"
    CLIENT_METRICS = "client metrics"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigKey:
    name: str
    kind: Kind
    default: str | None
    """As text, like in a file; None if the key is unset by default."""
    doc: str
    scope: Scope
    minimum: float | None = None
    maximum: float | None = None
    allowed: tuple[str, ...] = ()
    """The allowed values of a STRING, or members of a LIST; empty if any is allowed."""
    effect: bool = True
    """False for keys that are accepted, but have no effect."""

    def parse(self, text: str) -> Value:
        """Convert a value from text.

        Raises:
            ValueError: The value is not allowed, with Kafka's message; see also `allows`.
        """
        text = text.strip()
        match self.kind:
            case Kind.BOOLEAN:
                return _parse_boolean(text)
            case Kind.INT | Kind.LONG:
                integer_value = self._number(int, text)
                self._check_range(integer_value)
                return integer_value
            case Kind.DOUBLE:
                number = self._number(float, _JAVA_SUFFIX.sub("", text))
                self._check_range(number)
                return number
            case Kind.STRING | Kind.PASSWORD:
                self._check_members((text,))
                return text
            case Kind.LIST:
                members = _distinct_parts(text)
                self._check_members(members)
                return tuple(filter(None, members))
        assert_never(self.kind)

    def parse_integer(self, text: str) -> int:
        """Like `parse`, for a key of the type INT or LONG."""
        value = self.parse(text)
        assert isinstance(value, int), f"{self.name} is not an integer"
        return value

    def parse_boolean(self, text: str) -> bool:
        """Like `parse`, for a key of the type BOOLEAN."""
        value = self.parse(text)
        assert isinstance(value, bool), f"{self.name} is not a boolean"
        return value

    def parse_string(self, text: str) -> str:
        """Like `parse`, for a key of the type STRING."""
        value = self.parse(text)
        assert isinstance(value, str), f"{self.name} is not a string"
        return value

    def violation(self, text: str) -> str | None:
        """Why a request cannot set this value, in Kafka's words; None if it can."""
        is_free_text = self.kind in (Kind.STRING, Kind.PASSWORD, Kind.LIST) and not self.allowed
        limit = VALUE_BYTES_MAX if is_free_text else SHORT_VALUE_BYTES_MAX
        if (why := size_violation(self.name, text, limit)) is not None:
            return why
        try:
            self.parse(text)
        except ValueError as error:
            return f"Invalid value {text} for configuration {self.name}: {error}"
        return None

    def allows(self) -> str:
        """What is allowed, as the end of a sentence with "must be …"."""
        match self.kind:
            case Kind.BOOLEAN:
                return "true or false"
            case Kind.INT | Kind.LONG:
                return f"an integer {self._range()}"
            case Kind.DOUBLE:
                return f"a number {self._range()}"
            case Kind.STRING | Kind.PASSWORD:
                return f"one of {', '.join(self.allowed)}" if self.allowed else "a string"
            case Kind.LIST:
                of = f" of {', '.join(self.allowed)}" if self.allowed else ""
                return f"a comma-separated list{of}"
        assert_never(self.kind)

    def _number(self, convert: Callable[[str], Number], text: str) -> Number:
        try:
            if "_" not in text:  # Python allows it, but Kafka does not.
                return convert(text)
        except ValueError:
            pass
        raise ValueError(f"Not a number of type {self.kind.name}")

    def _check_range(self, number: float) -> None:
        low, high = self.bounds
        if not number >= low:  # Also true for NaN.
            raise ValueError(f"Value must be at least {low}")
        if number > high:
            raise ValueError(f"Value must be no more than {high}")

    def _check_members(self, members: tuple[str, ...]) -> None:
        if self.allowed:
            for member in members:
                if member not in self.allowed:
                    raise ValueError(f"String must be one of: {', '.join(self.allowed)}")

    @property
    def bounds(self) -> tuple[float, float]:
        """The smallest and the largest allowed value of a numeric key."""
        widest = {Kind.INT: INT_MAX, Kind.LONG: LONG_MAX}.get(self.kind, float("inf"))
        return (
            -widest if self.minimum is None else self.minimum,
            widest if self.maximum is None else self.maximum,
        )

    def _range(self) -> str:
        low, high = self.bounds
        return f"from {low} to {high}" if high != float("inf") else f"of at least {low}"


def size_violation(what: str, text: str, bytes_max: int) -> str | None:
    """An error message about `what` if the text is longer than `bytes_max` in UTF-8, else None."""
    size = len(text.encode(errors="replace"))
    return (
        f"{what} must be at most {bytes_max} bytes long, got {size}" if size > bytes_max else None
    )


def list_members(text: str) -> tuple[str, ...]:
    """The members of a comma-separated list, without padding, duplicates and empty members."""
    return tuple(filter(None, _distinct_parts(text)))


def _distinct_parts(text: str) -> tuple[str, ...]:
    # A list can have thousands of members, so this avoids a loop in Python.
    return tuple(dict.fromkeys(map(str.strip, text.split(",")))) if text else ()


def _parse_boolean(text: str) -> bool:
    match text.lower():
        case "true":
            return True
        case "false":
            return False
    raise ValueError("Expected value to be either true or false")


KeyTable = dict[str, ConfigKey]


@dataclass(frozen=True, slots=True)
class KeyFactory:
    """Creates the keys of a scope: `_topic.flag("preallocate", False, "…")`."""

    scope: Scope
    effect: bool = True

    def integer(
        self, name: str, default: int | None, doc: str, *, low: int = 0, high: int = INT_MAX
    ) -> ConfigKey:
        return self._key(name, Kind.INT, _text(default), doc, low=low, high=high)

    def long(self, name: str, default: int | None, doc: str, *, low: int = 0) -> ConfigKey:
        return self._key(name, Kind.LONG, _text(default), doc, low=low, high=LONG_MAX)

    def number(self, name: str, default: float, doc: str, *, low: float, high: float) -> ConfigKey:
        return self._key(name, Kind.DOUBLE, str(default), doc, low=low, high=high)

    def flag(self, name: str, default: bool, doc: str) -> ConfigKey:
        return self._key(name, Kind.BOOLEAN, str(default).lower(), doc)

    def text(
        self, name: str, default: str | None, doc: str, *, allowed: tuple[str, ...] = ()
    ) -> ConfigKey:
        return self._key(name, Kind.STRING, default, doc, allowed=allowed)

    def password(self, name: str, doc: str) -> ConfigKey:
        return self._key(name, Kind.PASSWORD, None, doc)

    def members(
        self, name: str, default: str | None, doc: str, *, allowed: tuple[str, ...] = ()
    ) -> ConfigKey:
        return self._key(name, Kind.LIST, default, doc, allowed=allowed)

    def _key(
        self,
        name: str,
        kind: Kind,
        default: str | None,
        doc: str,
        *,
        low: float | None = None,
        high: float | None = None,
        allowed: tuple[str, ...] = (),
    ) -> ConfigKey:
        return ConfigKey(
            name=name,
            kind=kind,
            default=default,
            doc=doc,
            scope=self.scope,
            minimum=low,
            maximum=high,
            allowed=allowed,
            effect=self.effect,
        )


def _text(default: int | None) -> str | None:
    return None if default is None else str(default)


def table(*keys: ConfigKey) -> KeyTable:
    """The keys by name, in the same order. Names must be unique."""
    by_name: KeyTable = {}
    for key in keys:
        assert key.name not in by_name, f"{key.name} is defined twice"
        by_name[key.name] = key
    return by_name


def field_name(key: str) -> str:
    """The name of the field for a key: `log.segment.bytes` → `log_segment_bytes`."""
    return key.removeprefix("klamm.").replace(".", "_")
