"""Subscriptions by regular expression (KIP-848): finds the topics whose names match.

Patterns use RE2 syntax, as in Kafka. The cost of a match is proportional to the length of the name
times the size of the compiled pattern. Since the client controls the pattern, matching is split
into slices of bounded cost.
"""

from collections.abc import Callable, Collection
from typing import NamedTuple

import re2

from klamm.common.errors import ApiError, ErrorCode

PATTERN_CHARACTERS_MAX = 4_096
PATTERN_MEMORY_MAX = 1024 * 1024
"""Memory limit for a compiled expression, in bytes."""

INSTRUCTIONS_MAX = 25_000
"""The size limit for a compiled expression. `orders-.*` has 19 instructions, while `.{1,249}` and a
list of 150 names have about 2,500."""

STEPS_PER_SLICE = 2_000_000
"""A step takes up to 25 ns, so a typical expression is matched against 2,000 names per slice."""
CALL_STEPS = 300
"""What each name costs besides its characters."""
COMPILING_STEPS = 50
"""What compiling costs for each instruction."""

PATTERNS_MAX = 100
"""The maximum number of distinct expressions in a group. Usually all members use the same one."""


class VisibleTopics(NamedTuple):
    """Which topics a member is allowed to see: an expression must not reveal others."""

    acls: object
    """An object that is replaced whenever the answer may have changed."""
    is_visible: Callable[[str], bool]


ALL_TOPICS_VISIBLE = VisibleTopics(None, lambda _: True)


class TopicPatterns:
    """One group's regular expressions. As in Kafka, the whole group gets the matches that are
    visible to the member whose request computed them.

    Matching takes 5 us or more for each topic and expression, so only new topics are matched when
    the topics change. Call `update`, then `match_more` until nothing is pending, then `matches`.
    """

    def __init__(self) -> None:
        self._topics: Collection[str] = ()
        self._names: frozenset[str] = frozenset()
        """The names of `_topics`, to find out what has changed."""
        self._matches: dict[str, set[str]] = {}
        """For each expression, the names that are known to match."""
        self._pending: dict[str, list[str]] = {}
        """The names that have not been compared with an expression yet; no list is empty."""
        self._acls: object = None
        self._visible: dict[str, frozenset[str]] = {}
        """`_matches` without the names that are not visible."""

    @property
    def is_pending(self) -> bool:
        """Whether `match_more` still has names to match."""
        return bool(self._pending)

    def update(self, patterns: set[str], topics: Collection[str]) -> None:
        """Set the group's present expressions, and the cluster's topics."""
        for pattern in self._matches.keys() - patterns:
            del self._matches[pattern]
            self._pending.pop(pattern, None)
            self._visible.pop(pattern, None)
        if patterns and topics is not self._topics:
            names = frozenset(topics)
            added = names - self._names
            removed = self._names - names
            for pattern, matched in self._matches.items():
                matched -= removed
                self._add_pending(pattern, added)
            if removed:
                self._visible = {}
            self._topics = topics
            self._names = names
        for pattern in sorted(patterns - self._matches.keys()):
            self._matches[pattern] = set()
            self._add_pending(pattern, self._names)

    def _add_pending(self, pattern: str, names: Collection[str]) -> None:
        if names:
            self._pending.setdefault(pattern, []).extend(names)

    def match_more(self) -> None:
        """Compare pending names with their expressions, for about STEPS_PER_SLICE."""
        steps = STEPS_PER_SLICE
        while self._pending and steps > 0:
            pattern, names = next(iter(self._pending.items()))
            expression = compile_pattern(pattern)
            steps -= COMPILING_STEPS * expression.programsize
            matched, steps = match_some(expression, names, steps)
            self._matches[pattern].update(self._names.intersection(matched))
            self._visible.pop(pattern, None)
            if not names:
                del self._pending[pattern]

    def matches(self, visible: VisibleTopics) -> dict[str, frozenset[str]]:
        """Return, for each expression, the visible topics that are known to match it in full."""
        if visible.acls is not self._acls:
            self._acls = visible.acls
            self._visible = {}
        changed = {
            pattern: names
            for pattern, names in self._matches.items()
            if pattern not in self._visible
        }
        # Many expressions may match the same topics, so each topic is authorized only once.
        allowed = frozenset(filter(visible.is_visible, set[str]().union(*changed.values())))
        self._visible |= {pattern: allowed & names for pattern, names in changed.items()}
        return dict(self._visible)


def match_some(expression: "re2._Regexp", names: list[str], steps: int) -> tuple[list[str], int]:
    """Take names from the end of the list, at least one, until `steps` are used up. Returns those
    that match as a whole, and the steps that are left."""
    size = expression.programsize
    matched = []
    while names:
        name = names.pop()
        if expression.fullmatch(name):
            matched.append(name)
        steps -= CALL_STEPS + size * len(name)
        if steps <= 0:
            break
    return matched, steps


def compile_and_check(pattern: str) -> "re2._Regexp":
    """Compile and check an expression from a request. Expressions that a group has stored need no
    check.

    Raises:
        ApiError: INVALID_REGULAR_EXPRESSION.
    """
    expression = compile_pattern(pattern)
    if expression.programsize > INSTRUCTIONS_MAX:
        raise ApiError(
            ErrorCode.INVALID_REGULAR_EXPRESSION,
            f"the pattern must compile to at most {INSTRUCTIONS_MAX} instructions, got "
            f"{expression.programsize}: use fewer or smaller repetitions",
        )
    return expression


def compile_pattern(pattern: str) -> "re2._Regexp":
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
    options.never_capture = True  # Otherwise each step copies the positions of all groups.
    options.log_errors = False
    try:
        return re2.compile(pattern, options=options)
    except re2.error as error:
        raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"{pattern!r}: {error}") from error
