"""Bugs that a trial must find: in the client, and in the controllers.

python planted.py NAME FILE    runs a controller with a bug
"""

import runpy
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from controller.quorum.quorum import Quorum
from controller.server import past_images
from klamm.controller_client import client

Bug = Callable[[], AbstractContextManager[object]]


def sends_changes_again() -> AbstractContextManager[object]:
    """The client repeats a change after its response was lost."""
    return mock.patch.object(client._Effect, "of_change", return_value=client._Effect.GUARDED)


def forgets_unknown_outcomes() -> AbstractContextManager[object]:
    """The client says that nothing was changed if it has run out of time."""
    return mock.patch.object(client._Effect, "of_change", return_value=client._Effect.NONE)


def resumes_watches_too_late() -> AbstractContextManager[object]:
    """A watch skips a record when it continues at another controller."""
    follow = client.ControllerClient._follow

    def follow_with_gaps(
        self: client.ControllerClient, start: Any, *limits: int, **options: bool
    ) -> Any:
        def start_later(node: object, last: Any) -> Any:
            later = last and type(last)(header={"offset": last.header.offset + 1})
            return start(node, later)

        return follow(self, start_later, *limits, **options)

    return mock.patch.object(client.ControllerClient, "_follow", follow_with_gaps)


def trusts_its_leadership() -> AbstractContextManager[object]:
    """A leader responds without a majority if it has nothing to write."""
    return mock.patch.object(Quorum, "confirm_leadership", mock.AsyncMock())


def rounds_down_to_the_batch() -> AbstractContextManager[object]:
    """EXACT goes back to the beginning of the batch."""
    return mock.patch.object(past_images, "_replay_decisions", lambda image, *_: image)


if __name__ == "__main__":
    with globals()[sys.argv.pop(1)]():
        runpy.run_module("controller", run_name="__main__", alter_sys=True)
