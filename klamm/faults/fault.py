"""Defines a fault: which client requests it matches, and what happens to them.

Fault(api="Produce", topic="orders", then="response lost", times=1)
      which requests ───────────────┘       │              how often
                                            └ what happens to them
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, fields
from typing import Any, ClassVar

from klamm.common.errors import ErrorCode, KlammError
from klamm.faults.matching import SELECTORS, selectors
from klamm.protocol.api import ApiKey

REQUEST_LOST = "request lost"
RESPONSE_LOST = "response lost"
REQUEST_HELD = "request held"
RESPONSE_HELD = "response held"
REQUEST_LATE = "request late"
RESPONSE_LATE = "response late"

BROKER_KILLED = "broker killed"

REBALANCE = "rebalance"
MEMBER_EXPELLED = "member expelled"
APPLICATION_KILLED = "application killed"
APPLICATION_STOPPED = "application stopped"
GROUP_OUTCOMES = (REBALANCE, MEMBER_EXPELLED)
APPLICATION_OUTCOMES = (APPLICATION_KILLED, APPLICATION_STOPPED)
"""These four outcomes happen to consumers, before or after the request, rather than to the request
itself."""

PRODUCTION_LOG = "production log"
TOMBSTONE = "tombstone"
NO_KEY = "no key"
NULL_HEADER = "null header"
UNDECODABLE = "undecodable value"
ODD_RECORDS = (TOMBSTONE, NO_KEY, NULL_HEADER, UNDECODABLE)
LOG_OUTCOMES = (PRODUCTION_LOG, *ODD_RECORDS)
"""These outcomes change a log's contents (see `broker.faults.logs`)."""

OUTCOMES = (
    *(REQUEST_LOST, RESPONSE_LOST, REQUEST_HELD, RESPONSE_HELD, REQUEST_LATE, RESPONSE_LATE),
    *(BROKER_KILLED, *GROUP_OUTCOMES, *APPLICATION_OUTCOMES, *LOG_OUTCOMES),
)
"""The outcomes that a fault can have, besides an error code."""

BEFORE = "before"
AFTER = "after"

PRODUCTION_LOG_START = 5_000_000_000
"""The first offset of a "production log". It does not fit into 32 bits."""

OBSERVER = "klamm-observer"
"""The client id that a test or the web console uses to inspect the cluster. Faults ignore its
requests, which would otherwise use them up."""

TEST_PRODUCER = "klamm-test"
"""The client id that a test uses to produce its own records. A sweep injects no faults into these
requests, because they do not come from the code under test."""

TEXT_CHARACTERS_MAX = 1_000
COUNT_MAX = 1_000_000_000
DELAY_MS_MAX = 3_600_000

_APIS = {api.title: api for api in ApiKey}
_ERRORS = [code.name for code in ErrorCode if code is not ErrorCode.NONE]
_NUMBERS = {
    "partition": (0, COUNT_MAX),
    "delay_ms": (1, DELAY_MS_MAX),
    "after": (0, COUNT_MAX),
    "times": (1, COUNT_MAX),
}
"""The minimum and maximum of each numeric field."""


class InvalidFaultError(KlammError, ValueError):
    """A field of a fault has an invalid value. The message names the field and its limits."""

    def __init__(self, field: str, why: str) -> None:
        super().__init__(f"{field}: {why}")
        self.field = field


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault in the client requests that match every given field. A field of None matches
    anything.

    Raises:
        InvalidFaultError: A field is invalid.
    """

    __pydantic_config__: ClassVar = {"extra": "forbid"}
    """The HTTP API refuses unknown fields, too: ignoring a misspelled selector would affect other
    requests."""
    api: str | None = None
    """The API's name in Kafka: "Produce", "JoinGroup", …"""
    topic: str | None = None
    partition: int | None = None
    group: str | None = None
    transactional_id: str | None = None
    client_id: str | None = None
    node: str | None = None
    """The name of the broker that gets the request, such as "broker-1"."""
    then: str
    """One of OUTCOMES, or the name of a Kafka error."""
    when: str | None = None
    """For GROUP_OUTCOMES and APPLICATION_OUTCOMES: "before" the request is handled, or "after"
    (default)."""
    delay_ms: int | None = None
    """The delay in milliseconds, for "request late" and "response late"."""
    after: int = 0
    """How many matching requests are handled as usual before the fault begins."""
    times: int | None = 1
    """How many requests are affected, in the whole cluster; None for all."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if value is None and (field.default is None or field.name == "times"):
                continue
            if field.name in _NUMBERS:
                _check_number(field.name, value, *_NUMBERS[field.name])
            elif not isinstance(value, str) or not 0 < len(value) <= TEXT_CHARACTERS_MAX:
                limit = f"must be a string of 1 to {TEXT_CHARACTERS_MAX:,} characters"
                raise InvalidFaultError(field.name, f"{limit}, got {value!r}")
            elif any("\ud800" <= character <= "\udfff" for character in value):
                raise InvalidFaultError(
                    field.name, f"must not contain a lone surrogate, got {value!r}"
                )
        if self.api is not None:
            check_known("api", self.api, _APIS)
            api_selectors = selectors(_APIS[self.api])
            for name in SELECTORS:
                if getattr(self, name) is not None and name not in api_selectors:
                    valid = ", ".join(sorted(api_selectors)) or "none"
                    raise InvalidFaultError(
                        name, f"does not apply to {self.api} requests; valid selectors: {valid}"
                    )
        self._check_outcome()

    def _check_outcome(self) -> None:
        """Check `then`, and the fields that depend on it."""
        check_known("then", self.then, (*OUTCOMES, *_ERRORS))
        if self.when is not None:
            if not self.affects_consumers:
                outcomes = ", ".join(map(repr, (*GROUP_OUTCOMES, *APPLICATION_OUTCOMES)))
                raise InvalidFaultError("when", f"applies only to {outcomes}")
            check_known("when", self.when, (BEFORE, AFTER))
        if self.then in ODD_RECORDS and self.api != "Produce":
            raise InvalidFaultError("api", f"must be Produce for {self.then!r}")
        if self.then == PRODUCTION_LOG:
            for name, value in (("api", None), ("client_id", None), ("after", 0), ("times", None)):
                if getattr(self, name) != value:
                    why = f"must be {value} for {self.then!r}, which affects all requests"
                    raise InvalidFaultError(name, why)
        if (self.delay_ms is not None) != self.is_late:
            late = f"{REQUEST_LATE!r} and {RESPONSE_LATE!r}"
            raise InvalidFaultError(
                "delay_ms", f"is required for {late}, and allowed only for them"
            )

    @classmethod
    def from_dict(cls, values: Mapping[str, object]) -> "Fault":
        """The inverse of `to_dict`.

        Raises:
            InvalidFaultError: A field is invalid or unknown.
        """
        known = [field.name for field in fields(cls)]
        for name in values:
            check_known(name, name, known)
        if "then" not in values:
            raise InvalidFaultError("then", f"is required: {', '.join(OUTCOMES)}, or an error")
        arguments: dict[str, Any] = dict(values)
        return cls(**arguments)

    def to_dict(self) -> dict[str, object]:
        """The fields whose values differ from their defaults, for JSON."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        defaults = {field.name: field.default for field in fields(self)}
        return {name: value for name, value in values.items() if value != defaults[name]}

    @property
    def error(self) -> ErrorCode | None:
        """The error code for the client. None if `then` is one of OUTCOMES."""
        return None if self.then in OUTCOMES else ErrorCode[self.then]

    @property
    def is_late(self) -> bool:
        return self.then in (REQUEST_LATE, RESPONSE_LATE)

    @property
    def is_held(self) -> bool:
        return self.then in (REQUEST_HELD, RESPONSE_HELD)

    @property
    def affects_consumers(self) -> bool:
        """Whether the request merely triggers something that happens to a group or an
        application."""
        return self.then in (*GROUP_OUTCOMES, *APPLICATION_OUTCOMES)

    @property
    def affects_response(self) -> bool:
        """Whether the fault happens after the request was carried out."""
        if self.affects_consumers:
            return self.when != BEFORE
        return self.then in (RESPONSE_LOST, RESPONSE_HELD, RESPONSE_LATE, BROKER_KILLED)

    @property
    def affects_errors(self) -> bool:
        """Whether a fault that `affects_response` also affects one with an error. The others wait
        for a request that has taken effect, since only its retry can do harm."""
        return self.is_held or self.is_slowness

    @property
    def is_slowness(self) -> bool:
        """Whether the fault delays every response that it matches, as a slow broker does."""
        return self.affects_response and self.is_late and self.times is None

    def fires(self, matches: int) -> bool:
        """Whether the fault affects the next matching request, after `matches` earlier matches."""
        return matches >= self.after and not self.is_used_up(matches)

    def is_used_up(self, matches: int) -> bool:
        """Whether the fault affects no more requests after `matches` requests have matched."""
        return self.times is not None and matches >= self.after + self.times

    def __str__(self) -> str:
        """For example: Produce, topic orders, partition 0: response lost."""
        values = {name: getattr(self, name) for name in (*SELECTORS, "client_id", "node")}
        named = [
            f"{key.replace('_', ' ')} {value}" for key, value in values.items() if value is not None
        ]
        delay = "" if self.delay_ms is None else f" by {self.delay_ms} ms"
        moment = f" {self.when or AFTER} it" if self.affects_consumers else ""
        return f"{', '.join([self.api or 'any request', *named])}: {self.then}{delay}{moment}"


def check_known(field: str, value: object, known: Collection[object]) -> None:
    """Check the value of the field named `field`.

    Raises:
        InvalidFaultError: `value` is not one of `known`.
    """
    if value not in known:
        choices = ", ".join(map(str, known)) or "none"
        raise InvalidFaultError(field, f"unknown value {value}; choose from {choices}")


def _check_number(field: str, value: object, low: int, high: int) -> None:
    if type(value) is not int or not low <= value <= high:
        raise InvalidFaultError(
            field, f"must be a number between {low} and {high:,}, got {value!r}"
        )
