"""Verifies batches that were read from the disk."""

import sys
from typing import NamedTuple

from klamm.common.ids import Offset
from klamm.storage.epochs import EpochChain
from klamm.storage.record_batch import BatchHeader, is_epoch_intact, iter_batches, verify_checksum
from klamm.storage.records import CorruptBatchError


class Verified(NamedTuple):
    """The intact batches at the beginning of some data."""

    size_bytes: int
    batches: int
    has_fillers: bool
    damage: str | None
    """What is wrong with the next batch; None if there is none, or it was not examined."""


def find_damage(
    data: bytes, start: Offset, *, epochs_checksummed: bool, epochs: EpochChain | None = None
) -> tuple[int, str] | None:
    """Find the first damaged batch. Returns its position in `data` and what is wrong with it, or
    None. See `verify_batches` for the arguments."""
    verified = verify_batches(data, start, epochs_checksummed=epochs_checksummed, epochs=epochs)
    return None if verified.damage is None else (verified.size_bytes, verified.damage)


def verify_batches(
    data: bytes,
    start: Offset,
    *,
    epochs_checksummed: bool,
    epochs: EpochChain | None = None,
    batches_max: int = sys.maxsize,
) -> Verified:
    """Verify batches up to the first damaged one.

    Args:
        data: Consecutive batches, the first of which contains `start`.
        start: The offset from which the reader wants to read.
        epochs_checksummed: See `LogConfig`.
        epochs: The epochs of the log, if the checksums do not cover them.
        batches_max: Stop after this many.
    """
    position = 0
    count = 0
    has_fillers = False
    previous = None
    try:
        for header, batch in iter_batches(data):
            if count == batches_max:
                return Verified(position, count, has_fillers, None)
            if not verify_checksum(batch, header=header):
                raise CorruptBatchError("the checksum does not match the data")
            _check_offsets(header, previous, start)
            _check_epoch(header, previous, epochs_checksummed, epochs)
            position += len(batch)
            count += 1
            has_fillers = has_fillers or header.is_filler
            previous = header
    except CorruptBatchError as error:
        return Verified(position, count, has_fillers, str(error))
    damage = None if position == len(data) else "a batch is truncated"
    return Verified(position, count, has_fillers, damage)


def _check_offsets(header: BatchHeader, previous: BatchHeader | None, start: Offset) -> None:
    if previous is None:
        expected = start
        is_right = header.base_offset <= start < header.next_offset
    else:
        expected = previous.next_offset
        is_right = header.base_offset == expected
    if not is_right:
        why = f"a batch starts at offset {header.base_offset}, expected {expected}"
        raise CorruptBatchError(why)


def _check_epoch(
    header: BatchHeader,
    previous: BatchHeader | None,
    is_checksummed: bool,
    epochs: EpochChain | None,
) -> None:
    epoch = header.leader_epoch
    lowest = -1 if previous is None else previous.leader_epoch
    if epoch < lowest or (is_checksummed and not is_epoch_intact(header)):
        raise CorruptBatchError(f"epoch {epoch} does not match the epoch of its batch")
    if epochs is not None:
        last_offset = header.last_offset
        if last_offset >= epochs.end_offset:
            why = f"a batch ends at offset {header.next_offset}, beyond the end of the log"
            raise CorruptBatchError(why)
        if epoch != epochs.epoch_at(last_offset):
            raise CorruptBatchError(f"epoch {epoch} does not match the epoch of these offsets")
