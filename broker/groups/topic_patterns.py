"""Subscriptions by regular expression (KIP-848): finds the topics whose names match.

Expressions have RE2's syntax, as in Apache Kafka. Its running time is proportional to the length of
the names, so no client can block a broker with an expensive expression.
"""

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

import re2

from klamm.common.errors import ApiError, ErrorCode

PATTERN_CHARACTERS_MAX = 4_096
PATTERN_MEMORY_MAX = 1024 * 1024
"""Memory limit for a compiled expression, in bytes."""

PATTERNS_MAX = 100
"""Limit for the different expressions of a group. Usually all members have the same one."""


class VisibleTopics(NamedTuple):
    """Which topics a member is allowed to see: an expression must not reveal others."""

    acls: object
    """An object that is replaced whenever the answer may have changed."""
    is_visible: Callable[[str], bool]


EVERYTHING = VisibleTopics(None, lambda _: True)


class TopicPatterns:
    """The expressions of one group. As in Kafka, the matches for the whole group are those that the
    member sees for which they are computed.

    Matching takes about 5 us for each topic and expression, so only new topics are matched when the
    topics change."""

    def __init__(self) -> None:
        self._topics: Collection[str] = ()
        self._names: frozenset[str] = frozenset()
        """The names of `_topics`, to find out what has changed."""
        self._matches: dict[str, frozenset[str]] = {}
        """For each expression, the names that match."""
        self._acls: object = None
        self._visible: dict[str, frozenset[str]] = {}
        """The same without the names that are not visible."""

    def matches(
        self, pattern: str, topics: Collection[str], visible: VisibleTopics
    ) -> frozenset[str]:
        """Topics whose whole names match.

        Raises:
            ApiError: INVALID_REGULAR_EXPRESSION.
        """
        if topics is not self._topics:
            self._follow(topics)
        if visible.acls is not self._acls:
            self._acls = visible.acls
            self._visible = {}
        found = self._visible.get(pattern)
        if found is None:
            if pattern not in self._matches:
                if len(self._matches) >= PATTERNS_MAX:  # Most are not used any more.
                    self._matches = {}
                    self._visible = {}
                self._matches[pattern] = _matching(pattern, self._names)
            found = frozenset(filter(visible.is_visible, self._matches[pattern]))
            self._visible[pattern] = found
        return found

    def _follow(self, topics: Collection[str]) -> None:
        names = frozenset(topics)
        new = names - self._names
        gone = self._names - names
        if new or gone:
            self._matches = {
                pattern: (known - gone) | _matching(pattern, new)
                for pattern, known in self._matches.items()
            }
            self._visible = {}
        self._topics = topics
        self._names = names


def _matching(pattern: str, names: Iterable[str]) -> frozenset[str]:
    return frozenset(filter(compiled(pattern).fullmatch, names))


def compiled(pattern: str) -> "re2._Regexp":
    """The compiled expression.

    Raises:
        ApiError: INVALID_REGULAR_EXPRESSION.
    """
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise ApiError(
            ErrorCode.INVALID_REGULAR_EXPRESSION,
            f"the pattern must be at most {PATTERN_CHARACTERS_MAX} characters, got {len(pattern)}",
        )
    options = re2.Options()
    options.max_mem = PATTERN_MEMORY_MAX
    options.log_errors = False
    try:
        return re2.compile(pattern, options=options)
    except re2.error as error:
        raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"{pattern!r}: {error}") from error
