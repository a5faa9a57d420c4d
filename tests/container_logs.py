"""Copies the logs of containers to files while they run, in Docker or in Kubernetes.

Collecting the logs at the end of a test would miss the containers that the test has removed.
"""

import subprocess
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path


@contextmanager
def following_logs(watch: Sequence[str], follow: Sequence[str], directory: Path) -> Iterator[None]:
    """Write a file `NAME-NUMBER.log` for each start of a container, numbered in their order.

    Args:
        watch: A command that prints a line whenever a container starts: its name, and a word that
            identifies this start. Repeated lines, and lines with only a name, are ignored.
        follow: A command that follows a log, once the container's name is appended.
        directory: Where the files are written.
    """

    def follow_each(lines: Iterable[str]) -> None:
        starts: set[str] = set()
        with ExitStack() as followers:
            for line in lines:
                name, *start = line.split()
                if not start or line in starts:
                    continue
                starts.add(line)
                with (directory / f"{name}-{len(starts)}.log").open("w") as log:
                    follower = subprocess.Popen([*follow, name], stdout=log, stderr=log)
                followers.enter_context(follower)
                followers.callback(follower.kill)

    with (
        subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as watcher,
        ThreadPoolExecutor(1) as thread,
    ):
        assert watcher.stdout is not None
        following = thread.submit(follow_each, watcher.stdout)
        try:
            yield
        finally:
            watcher.kill()
    following.result()
