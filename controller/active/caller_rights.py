"""Lets the code that executes a call check the caller's rights against the metadata that it uses.

The check belongs to the call's task instead of being passed as an argument, so that no handler can
forget it. A task without a check, such as a periodic task or a super user's call, may do anything.
`controller/server/current_acls.py` explains when calls are checked.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from klamm.metadata.image import MetadataImage

CheckRights = Callable[[MetadataImage], None]
"""A function that raises ApiError unless the ACLs in an image allow a call."""

_check: ContextVar[CheckRights | None] = ContextVar("check of the caller's rights", default=None)


@contextmanager
def checked_by(check_rights: CheckRights | None) -> Iterator[None]:
    """Make `check` use this function in the current task, for as long as the context is open."""
    token = _check.set(check_rights)
    try:
        yield
    finally:
        _check.reset(token)


def are_checked() -> bool:
    """Whether `check` can deny the current call."""
    return _check.get() is not None


def check(image: MetadataImage) -> None:
    """Check that the ACLs in `image` allow the current call.

    Raises:
        ApiError: They do not.
    """
    if (check_rights := _check.get()) is not None:
        check_rights(image)


def on_written() -> None:
    """Stop checking the current call, because a denial would claim that it changed nothing."""
    _check.set(None)
