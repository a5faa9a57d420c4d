"""The way out of a full disk, for tests of each layout of a cluster."""

from collections.abc import Callable, Iterable
from pathlib import Path

DISK_MIB = 64
WAYS_OUT = ("delete_topic", "lower_retention", "delete_records")
REFUSED = "disk full: rejecting writes"
CLIENT_SOURCE = Path(__file__).with_name("full_disk_client.py").read_text()
"""For `python -c`, with the bootstrap address and a step as arguments."""


def fill_and_free(
    step: Callable[[str], object], restart: Callable[[], object], ways_out: Iterable[str] = WAYS_OUT
) -> None:
    """For each way out: fill the disks, restart, read, free the disks, and write again.

    Args:
        step: Runs a step of `full_disk_client`, and raises an error if it fails.
        restart: Restarts all nodes, and waits until they are ready.
        ways_out: The steps that free the disks.
    """
    step("begin")
    for way_out in ways_out:
        step("fill")
        restart()
        step("read")
        step(way_out)
        step("write")
