"""Verifies batches that were read from the disk."""

from klamm.common.ids import Offset
from klamm.storage.epochs import EpochChain
from klamm.storage.record_batch import (
    is_epoch_intact,
    iter_batches,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError


def find_damage(
    data: bytes, start: Offset, *, epochs_checksummed: bool, epochs: EpochChain | None = None
) -> tuple[int, str] | None:
    """Find the first damaged batch. Returns its position in `data` and what is wrong with it, or
    None.

    Args:
        data: Consecutive batches, the first of which contains `start`.
        start: The offset from which the reader wants to read.
        epochs_checksummed: See `LogConfig`.
        epochs: The epochs of the log, if the checksums do not cover them.
    """
    position = 0
    expected = None
    epoch = -1
    try:
        for header, batch in iter_batches(data):
            if not verify_checksum(batch, header=header):
                return position, "the checksum does not match the data"
            if expected is None and not header.base_offset <= start < header.next_offset:
                return position, f"a batch starts at offset {header.base_offset}, expected {start}"
            if expected is not None and header.base_offset != expected:
                return (
                    position,
                    f"a batch starts at offset {header.base_offset}, expected {expected}",
                )
            if header.leader_epoch < epoch or (epochs_checksummed and not is_epoch_intact(header)):
                return (
                    position,
                    f"epoch {header.leader_epoch} does not match the epoch of its batch",
                )
            if epochs is not None and header.next_offset > epochs.end_offset:
                return (
                    position,
                    f"a batch ends at offset {header.next_offset}, beyond the end of the log",
                )
            if epochs is not None and header.leader_epoch != epochs.epoch_at(
                Offset(header.last_offset)
            ):
                return (
                    position,
                    f"epoch {header.leader_epoch} does not match the epoch of these offsets",
                )
            position += header.size_bytes
            expected = header.next_offset
            epoch = header.leader_epoch
    except CorruptBatchError as error:
        return position, str(error)
    return None if position == len(data) else (position, "a batch is truncated")
