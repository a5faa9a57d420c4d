"""Orders the events of one process, such as the accepting of a connection and the start of a
transaction. A clock could give two events the same time."""

from itertools import count
from typing import NewType

Moment = NewType("Moment", int)

LONG_AGO = Moment(0)
"""Before every other moment."""

_numbers = count(1)


def next_moment() -> Moment:
    """Return a moment that is later than all that were returned before."""
    return Moment(next(_numbers))
