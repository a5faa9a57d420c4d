"""Readers of a partition's log step over damaged batches, and get everything else."""

import errno
import os
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from klamm.common.errors import CorruptLogError, LostRecordsError
from klamm.common.ids import LOG_START, Epoch, Offset
from klamm.storage.damaged_batch import is_lost, lost_batch, missing_batch
from klamm.storage.files import FileSlice, SystemFiles
from klamm.storage.log import Log
from klamm.storage.record_batch import HEADER_BYTES, MAGIC_AT, peek_header
from klamm.storage.segment import log_path
from tests.sim.disk import SimFiles
from tests.unit.klamm.storage.logs import DIRECTORY, batch, everything, fill, open_log

ALL = Offset(1 << 62)
"""As `known_durable`: the machine did not go down."""
PATH = log_path(DIRECTORY, LOG_START)


def around_damage(log: Log) -> list[bytes]:
    """Everything that can be read."""
    at = log.log_start_offset
    batches = list[bytes]()
    while at < log.end_offset:
        after = log.mark_and_skip_damage(at)
        if after == at:
            batches.append(log.read(at, 1))
            after = peek_header(batches[-1]).next_offset
        at = after
    return batches


@pytest.mark.slow
@pytest.mark.parametrize("is_loaded", [True, False])
@pytest.mark.parametrize("index", [0, 4, 5])
def test_damage_at_any_byte_hides_only_its_batch(index: int, is_loaded: bool) -> None:
    """It comes after the start: before the indexes are loaded, which it may prevent, or later."""
    files = SimFiles()
    whole = open_log(files)
    batches = [data for epoch in (1, 4) for data in fill(whole, [1] * 3, epoch=epoch)]
    whole.close()
    size = len(batches[0])
    for byte in range(size):
        damaged = files.clone()
        log = open_log(damaged, clean_shutdown=True)
        if is_loaded:
            assert everything(log) == batches
        damaged.damage(PATH, index * size + byte, 0x40)
        found = around_damage(log)
        assert found in (batches, batches[:index] + batches[index + 1 :]), byte
        assert found == batches or byte >= 16, "these fields follow from the batches around it"
        again = open_log(damaged, known_durable=ALL)
        assert around_damage(again) == found


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [True, False])
@pytest.mark.parametrize("index", range(6))
def test_wrong_offsets_in_a_header_hide_and_change_no_other_batch(
    index: int, is_killed: bool
) -> None:
    """They make it seem that another batch is damaged, or that the indexes are."""
    files = SimFiles()
    whole = open_log(files)
    batches = fill(whole, [3, 1, 2], epoch=1) + fill(whole, [2, 3, 1], epoch=3)
    whole.write_indexes()
    end = whole.checkpoint()
    if not is_killed:
        whole.close()
    start = sum(map(len, batches[:index]))
    for byte in range(HEADER_BYTES):
        damaged = files.clone()
        if is_killed:
            damaged.damage(PATH, start + byte, 8)
        clean = not is_killed
        log = open_log(damaged, clean_shutdown=clean, recovery_point=end, known_durable=ALL)
        if not is_killed:
            damaged.damage(PATH, start + byte, 8)
        found = [(raw_batch[:8], raw_batch[21:]) for raw_batch in around_damage(log)]
        sound = [(raw_batch[:8], raw_batch[21:]) for raw_batch in batches]
        assert found in (sound, sound[:index] + sound[index + 1 :]), byte


@pytest.mark.parametrize(("bits", "claimed"), [(3, 1), (1, 3)])
def test_a_batch_that_begins_at_a_wrong_offset_is_damaged(bits: int, claimed: int) -> None:
    """Although it contains the offset that is read: a follower would refuse it for ever, and a
    consumer would get other records."""
    files = SimFiles()
    whole = open_log(files)
    batches = fill(whole, [2, 4, 2])
    whole.close()
    log = open_log(files, clean_shutdown=True)
    files.damage(PATH, len(batches[0]) + 7, bits)
    with pytest.raises(CorruptLogError, match=f"starts at offset {claimed}, expected 2"):
        log.read(Offset(max(2, claimed)), 1)
    assert around_damage(log) == batches


def test_a_batch_that_claims_to_end_behind_the_log_is_damaged() -> None:
    files = SimFiles()
    fill(open_log(files), [4, 4])
    log = open_log(files)
    log.close()
    log = open_log(files, clean_shutdown=True)
    files.damage(PATH, len(files.content(PATH)) // 2 + 7, 1)
    with pytest.raises(CorruptLogError, match="starts at offset 5, expected 4"):
        log.read(Offset(6), 1)
    assert log.mark_and_skip_damage(Offset(6)) == 6


def test_the_next_batch_has_a_damaged_base_offset() -> None:
    """Its checksum does not cover that: the log was cut there."""
    files = SimFiles()
    fill(open_log(files), [1] * 6)
    size = len(files.content(PATH)) // 6
    files.damage(PATH, 2 * size - 1, 1)
    files.damage(PATH, 2 * size + 4, 1)
    log = open_log(files, known_durable=ALL)
    assert (log.end_offset, len(log.recovery.damaged)) == (6, 1)


def test_a_lost_batch_is_told_from_a_damaged_one() -> None:
    lost = lost_batch(Offset(2), Offset(5), Epoch(1))
    assert is_lost(lost)
    assert is_lost(lost + b"more")
    for at in range(16, len(lost)):
        changed = bytearray(lost)
        changed[at] ^= 1
        assert not is_lost(bytes(changed)), at
    assert not is_lost(missing_batch(Offset(2), Offset(5), Epoch(1)))
    assert not is_lost(batch(2))


def test_a_lost_batch_stays_lost_without_being_damage() -> None:
    files = SimFiles()
    log = open_log(files)
    before = fill(log, [1, 1], epoch=1)
    log.append_placeholder(lost_batch(Offset(2), Offset(5), Epoch(1)))
    behind = fill(log, [1], epoch=1)
    log.close()
    for options in ({"clean_shutdown": True}, {"known_durable": ALL}, {}):
        log = open_log(files.clone(), **options)
        assert not log.recovery.damaged
        assert not log.recovery.truncations
        with pytest.raises(LostRecordsError):
            log.read(Offset(3), 1)
        assert log.mark_and_skip_damage(Offset(2)) == 5
        assert around_damage(log) == before + behind


@pytest.mark.parametrize("offset", [3, 5, 8])
@pytest.mark.parametrize("has_indexes", [True, False])
def test_a_truncation_that_meets_damage_is_complete_or_changes_nothing(
    offset: int, has_indexes: bool
) -> None:
    """Once, the log kept its end offset although its files were cut, and appends left a gap."""
    files = SimFiles()
    whole = open_log(files)
    batches = fill(whole, [1] * 12)
    whole.close()
    assert whole.active_segment.base_offset == 8
    for index in range(offset):
        damaged = files.clone()
        log = open_log(damaged, clean_shutdown=True)
        damaged.damage(PATH, index * len(batches[0]) + MAGIC_AT, 0x40)
        if not has_indexes:
            damaged.remove(PATH.with_suffix(".timeindex"))
        with suppress(CorruptLogError):
            log.truncate_to(Offset(offset))
        assert log.end_offset in (offset, 12)
        expected = batches[: log.end_offset] + fill(log, [1])
        assert around_damage(log) == expected, index


def test_a_log_with_too_many_damaged_batches_is_cut_and_reports_the_loss(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("klamm.storage.recovery.DAMAGED_MAX", 2)
    files = SimFiles()
    batches = fill(open_log(files), [1] * 7)
    for index in (1, 3, 5):
        files.damage(PATH, (index + 1) * len(batches[0]) - 1, 1)
    log = open_log(files, known_durable=ALL)
    assert around_damage(log) == batches[0:5:2]
    assert log.recovery.lost_something


@pytest.mark.parametrize("call", ["sendfile", "pread"])
def test_batches_that_could_not_be_sent_are_verified_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """A slice is read while it is sent, when only the connection can be closed. The next fetch must
    find the damage, or it would fail in the same way for ever."""
    log = Log.open(SystemFiles(), tmp_path)
    (data,) = fill(log, [1])
    records = log.slice(LOG_START, 1, bytes_min=1)
    assert isinstance(records, FileSlice)
    log_path(tmp_path, LOG_START).write_bytes(data[:-1] + b"?")
    monkeypatch.setattr(os, call, Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    with pytest.raises(OSError, match="Input/output"):
        records.send(socket=-1) if call == "sendfile" else records.read(1)
    monkeypatch.undo()
    with pytest.raises(CorruptLogError):
        log.slice(LOG_START, 1, bytes_min=1)
