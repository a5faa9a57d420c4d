"""What a power failure leaves of a disk under the released version (commit 6beb3b15).

That version acknowledged records from memory. So the controllers need their unclean recovery, which
the present version hardly ever starts. The simulator runs only the present version, and changes the
disk afterwards.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from random import Random

from broker.replica.disk.checkpoint_files import RECOVERY_POINTS
from broker.replica.disk.last_use import BOOT_ID
from klamm.common.ids import LOG_START, Offset
from klamm.storage import checkpoint
from klamm.storage.record_batch import iter_batches
from klamm.storage.records import CorruptBatchError
from tests.sim.brokers.broker import DATA, SimBroker
from tests.sim.disk import SimFiles


def mark(broker: SimBroker) -> None:
    """Remove the second line of `boot-id` from the disk of a broker that has just lost power. It
    then reports that it may have lost records."""
    assert not broker.has_power, "a kill loses nothing"
    if broker.files.inode(DATA / BOOT_ID) is not None:
        first_line, _, _ = broker.files.content(DATA / BOOT_ID).partition(b"\n")
        broker.files.replace_content(DATA / BOOT_ID, first_line + b"\n")


def forget(broker: SimBroker, rng: Random) -> None:
    """As `mark`, and the last segment of each log may lose batches after its recovery point."""
    mark(broker)
    files = broker.files.snapshot()
    if DATA / checkpoint.CLEAN_SHUTDOWN in files:
        return
    recovery_points = _recovery_points(files)
    last_segments = {path.parent: path for path in sorted(files) if path.suffix == ".log"}
    for directory, path in last_segments.items():
        segment = files[path]
        sizes = _possible_sizes(segment, recovery_points.get(directory.name, LOG_START))
        size = sizes[rng.randint(0, len(sizes) - 1)]
        if size < len(segment):
            broker.files.replace_content(path, segment[:size])


def _recovery_points(files: Mapping[Path, bytes]) -> dict[str, Offset]:
    """By the name of each directory. They are read from a copy, since a file operation on a
    broker's disk may let other threads run."""
    path = DATA / RECOVERY_POINTS
    if path not in files:
        return {}
    copied = SimFiles()
    copied.make_directory(DATA)
    copied.replace_content(path, files[path])
    return {str(name): offset for name, offset in checkpoint.read_offsets(copied, path).items()}


def _possible_sizes(segment: bytes, recovery_point: Offset) -> list[int]:
    """In ascending order."""
    sizes: list[int] = []
    position = 0
    with suppress(CorruptBatchError):  # The power failure has torn the rest.
        for header, batch in iter_batches(segment):
            if header.base_offset >= recovery_point:
                sizes.append(position)
            position += len(batch)
    return [*sizes, len(segment)]
