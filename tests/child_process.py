"""Child processes that end with their test, even if it fails."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any


@contextmanager
def child_process(command: Sequence[str], **options: Any) -> Iterator["subprocess.Popen[Any]"]:
    """Start a process, and kill it if it is still running when the block ends.

    `with subprocess.Popen(…)` would wait for the process instead, which hangs a test that fails
    before it has told the process to exit.

    Args:
        options: For `subprocess.Popen`.
    """
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()
