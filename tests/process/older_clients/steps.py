"""What the clients' programs share. It runs in their environments, which have no other packages.

    PROGRAM HOST:PORT MECHANISM NAME

MECHANISM is one of SASL, or `NONE`. The program's topic, groups and so on are named after NAME. For
each step, it prints `STEP: ok` or `STEP: ERROR`. If the first step, `connect`, fails, it is the
only one.
"""

import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from tests.deadline import DEADLINE_S

USER = "alice"
PASSWORD = "alice-secret"
NO_SASL = "NONE"
OK = "ok"

VALUES = [b"apple", b"pear", b"plum"]
RETENTION_MS = "86400000"
POLL_MS = 100


class Steps:
    """Each public method of a subclass is a step. They run in the order of their definitions."""

    def __init__(self) -> None:
        self.address, self.mechanism, name = sys.argv[1:]
        self.topic = f"{name}-orders"
        self.pattern = f"^{name}-ord.*"
        self.group = f"{name}-readers"
        self.pattern_group = f"{name}-matchers"

    def python_settings(self) -> dict[str, Any]:
        """The settings with which kafka-python and aiokafka connect."""
        if self.mechanism == NO_SASL:
            return {"bootstrap_servers": self.address}
        return {
            "bootstrap_servers": self.address,
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": self.mechanism,
            "sasl_plain_username": USER,
            "sasl_plain_password": PASSWORD,
        }

    def run(self, call: Callable[[Callable[[], Any]], object] = lambda step: step()) -> None:
        """Run each step with `call`, and print its result."""
        for name in vars(type(self)):
            if name.startswith("_"):
                continue
            try:
                call(getattr(self, name))
            except Exception as error:
                print(f"{name}: {error!r}", flush=True)
                if name == "connect":
                    return
            else:
                print(f"{name}: {OK}", flush=True)


def attempts() -> Iterator[None]:
    """For a loop that polls, or that asks until the broker has learned of a change.

    Raises:
        TimeoutError: The loop has not ended within `DEADLINE_S`.
    """
    deadline_s = time.monotonic() + DEADLINE_S
    while time.monotonic() < deadline_s:
        yield
    raise TimeoutError(f"no such result within {DEADLINE_S} s")


def eventually(condition: Callable[[], object]) -> None:
    """Return when the condition is true. Raises as `attempts`."""
    for _ in attempts():
        if condition():
            return


def expect(found: object, expected: object) -> None:
    assert found == expected, f"{found!r} instead of {expected!r}"
