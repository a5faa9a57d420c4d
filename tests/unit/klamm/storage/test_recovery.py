"""Recovery of small logs after all kinds of damage: incomplete batches, changed bits, crashes
during the recovery."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random

import pytest

from klamm.common.errors import CorruptLogError
from klamm.common.ids import LOG_START, Offset
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT, decode
from klamm.storage.log import Log, LogConfig
from klamm.storage.record_batch import (
    HEADER_BYTES,
    MAGIC,
    MAGIC_AT,
    changed_header,
    iter_batches,
)
from klamm.storage.recovery import RecoveryTruncation
from klamm.storage.segment import log_path
from klamm.storage.segment_indexes import SAVE_INTERVAL_RECORDS
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.klamm.storage.logs import (
    DIRECTORY,
    NOW_MS,
    REFUSE,
    SMALL,
    batch,
    everything,
    fill,
    offset_for_timestamp,
    open_log,
    sealed,
    youngest_record,
)

FIRST = log_path(DIRECTORY, LOG_START)
ALL = Offset(1 << 62)
"""As `known_durable`: the machine did not go down."""
FIELDS_TOLD_BY_OTHERS = {*range(17), *range(23, 27)}
"""Bytes of a batch that follow from the batches before and after it: base offset, length, epoch,
magic, and the number of offsets."""
CONFIGS = pytest.mark.parametrize("config", [SMALL, REFUSE], ids=["truncate", "refuse"])


def closed_log(counts: list[int], config: LogConfig = SMALL) -> tuple[SimFiles, list[bytes]]:
    files = SimFiles()
    log = open_log(files, config)
    batches = fill(log, counts, epoch=3)
    log.close()
    return files, batches


@pytest.mark.slow
@CONFIGS
def test_an_incomplete_last_batch_is_truncated(config: LogConfig) -> None:
    files, batches = closed_log([1, 2, 1], config)
    whole = files.content(FIRST)
    start = len(whole) - len(batches[-1])
    tails: dict[str, Callable[[int], bytes]] = {
        "cut": lambda size: whole[:size],
        "zeros behind": lambda size: whole[:size].ljust(len(whole), b"\0"),
        "garbage behind": lambda size: whole[:size] + b"\xa5" * (len(whole) - size),
        "an older batch behind": lambda size: whole[:size] + batches[0],
    }
    for name, tail in tails.items():
        for size in range(start, len(whole)):
            torn = files.clone()
            torn.replace_content(FIRST, tail(size))
            if torn.content(FIRST).startswith(whole):
                continue  # The batch ends with a zero, like what replaces its end.
            log = open_log(torn, config)
            assert everything(log) == batches[:-1], (name, size)
            assert torn.content(FIRST) == whole[:start]
            is_cut = len(tail(size)) > start
            assert [cut.followed_by for cut in log.recovery.truncations] == [None] * is_cut
            assert fill(log, [1], epoch=3)


def test_a_truncation_is_reported() -> None:
    files, batches = closed_log([1, 2, 1])
    whole = files.content(FIRST)
    files.replace_content(FIRST, whole[:-1])
    start = len(whole) - len(batches[-1])
    assert open_log(files).recovery.truncations == (
        RecoveryTruncation(
            path=str(FIRST),
            position=start,
            bytes_removed=len(batches[-1]) - 1,
            reason=f"only {len(batches[-1]) - 1} bytes "
            f"of a {len(batches[-1])}-byte batch are present",
            followed_by=None,
            unfinished=True,
        ),
    )
    assert not open_log(files).recovery.lost_something


def batch_base(data: bytes) -> int:
    return next(iter_batches(data))[0].base_offset


def test_the_text_of_a_report() -> None:
    cut = RecoveryTruncation(
        path="/d/0.log", position=7, bytes_removed=3, reason="so", followed_by=None
    )
    assert str(cut) == "3 bytes from byte 7 of /d/0.log, a torn write at the end of the log: so"


def flips(data: bytes) -> Iterator[tuple[int, int]]:
    return ((at, 1 << bit) for at in range(len(data)) for bit in (0, 3, 7))


def opened(files: SimFiles, config: LogConfig) -> Log | CorruptLogError:
    try:
        return open_log(files, config)
    except CorruptLogError as error:
        return error


@pytest.mark.slow
def test_the_metadata_log_refuses_damage_before_its_last_batch() -> None:
    """Durable records are never truncated without a message."""
    files, batches = closed_log([1, 1, 1, 1], REFUSE)
    whole = files.content(FIRST)
    size = len(batches[0])
    for at, mask in flips(whole):
        damaged = files.clone()
        damaged.damage(FIRST, at, mask)
        log = opened(damaged, REFUSE)
        if isinstance(log, CorruptLogError):
            assert "complete batches follow" in str(log)
            assert log.path == str(FIRST)
            # Too high an epoch is noticed at the next batch.
            assert -size < log.position - at <= size
            continue
        if at % size in range(12, 16):
            # The checksum does not cover the epoch, which is accepted unless it goes back.
            assert log.recovery.truncations == ()
            assert log.end_offset == 4
        else:
            assert at >= 3 * size
            assert everything(log) == batches[:3]


@pytest.mark.slow
def test_the_metadata_log_notices_each_changed_byte() -> None:
    """Its checksums cover the epochs. What is left is a prefix of the log."""
    config = replace(REFUSE, epochs_checksummed=True)
    files = SimFiles()
    log = open_log(files, config)
    batches = [sealed(at, count=1) for at in range(4)]
    for one_batch in batches:
        log.append(one_batch)
    log.close()
    size = len(batches[0])
    for at in range(4 * size):
        for bit in range(8):
            damaged = files.clone()
            damaged.damage(FIRST, at, 1 << bit)
            log_or_error = opened(damaged, config)
            if isinstance(log_or_error, CorruptLogError):
                assert 0 <= at - log_or_error.position < size
            else:
                assert at >= 3 * size
                assert everything(log_or_error) == batches[:3]


@pytest.mark.slow
def test_the_log_of_a_partition_is_truncated_at_a_changed_bit() -> None:
    files, batches = closed_log([1, 1, 1, 1])
    whole = files.content(FIRST)
    size = len(batches[0])
    for at, mask in flips(whole):
        damaged = files.clone()
        damaged.damage(FIRST, at, mask)
        log = open_log(damaged)
        kept = everything(log)
        if at % size in range(12, 16) and len(kept) > at // size:
            continue  # As above.
        assert kept == batches[: at // size]
        (cut,) = log.recovery.truncations
        # The checksum does not cover the base offset and the epoch, so the batch itself is valid.
        behind = at // size + 1 if at < 3 * size else None
        assert cut.followed_by == behind or at % size in {*range(8), *range(12, 16)}


@pytest.mark.slow
def test_a_changed_bit_costs_a_partition_one_batch_if_all_was_durable() -> None:
    files, batches = closed_log([1, 1, 1, 1])
    whole = files.content(FIRST)
    size = len(batches[0])
    for at, mask in flips(whole):
        damaged = files.clone()
        damaged.damage(FIRST, at, mask)
        log = open_log(damaged, known_durable=ALL)
        index, byte = divmod(at, size)
        assert log.damaged_from == 0
        if byte in FIELDS_TOLD_BY_OTHERS:
            assert everything(log) == batches
        else:
            assert_only_damaged(log, index, batches)


def test_a_damaged_last_batch_of_an_older_segment_stays() -> None:
    files, batches = closed_log([1] * 20)
    size = len(files.content(FIRST))
    files.damage(FIRST, size - 1, 1)
    log = open_log(files, known_durable=ALL)
    assert_only_damaged(log, size // len(batches[0]) - 1, batches)


def test_damage_on_both_sides_of_a_segments_end_stays() -> None:
    files, batches = closed_log([1] * 20)
    size = len(files.content(FIRST))
    count = len(files.content(FIRST)) // len(batches[0])
    files.damage(FIRST, size - 1, 1)
    files.damage(log_path(DIRECTORY, Offset(count)), len(batches[0]) - 1, 1)
    log = open_log(files, known_durable=ALL)
    assert log.end_offset == len(batches)
    assert len(log.recovery.damaged) == 2


def test_a_batch_that_no_repair_makes_valid_is_truncated() -> None:
    """Its checksum is correct, so repairing its header seems to succeed however often it is
    tried."""
    files = SimFiles()
    log = open_log(files)
    log.append(sealed(0, count=1))
    second = sealed(1, count=1, epoch=3)
    log.append(changed_header(second, leader_epoch=4) + second[HEADER_BYTES:])
    log.close()
    log = open_log(files, replace(SMALL, epochs_checksummed=True), known_durable=ALL)
    assert everything(log) == [sealed(0, count=1)]
    (cut,) = log.recovery.truncations
    assert "differs from the checksummed epoch" in cut.reason


def assert_only_damaged(log: Log, index: int, batches: list[bytes]) -> None:
    assert log.end_offset == len(batches)
    assert len(log.recovery.damaged) == 1
    for offset, raw_batch in enumerate(batches):
        if offset != index:
            assert log.read(Offset(offset), 1) == raw_batch
    with pytest.raises(CorruptLogError):
        log.read(Offset(index), 1)


@pytest.mark.parametrize("magic", [0, 1, 3, 15, 66])
def test_a_batch_with_another_magic_is_damaged(magic: int) -> None:
    """Whatever else is damaged in it. Later versions, which may know this magic, say so in
    meta.properties."""
    files, batches = closed_log([1, 1, 1])
    size = len(batches[0])
    files.damage(FIRST, size + MAGIC_AT, MAGIC ^ magic)
    files.damage(FIRST, 2 * size - 1, 1)
    with pytest.raises(CorruptLogError, match=f"magic {magic}.*from offset 2"):
        open_log(files.clone(), REFUSE)
    log = open_log(files)
    assert everything(log) == batches[:1]
    assert [cut.followed_by for cut in log.recovery.truncations] == [2]


def test_damage_in_an_older_segment_does_not_count_as_an_incomplete_batch() -> None:
    files, batches = closed_log([1] * 20, REFUSE)
    size = len(batches[0])
    per_segment = len(files.content(FIRST)) // size
    # The last batch of the first segment: another segment follows.
    files.damage(FIRST, len(files.content(FIRST)) - 1, 1)
    with pytest.raises(CorruptLogError, match=f"from offset {per_segment}"):
        open_log(files.clone(), REFUSE)
    log = open_log(files, SMALL)
    assert everything(log) == batches[: per_segment - 1]
    assert [cut.followed_by for cut in log.recovery.truncations if cut.path == str(FIRST)] == [
        per_segment
    ]
    assert [name for name in files.list(DIRECTORY) if name.endswith(".log")] == [FIRST.name]


@pytest.mark.parametrize("missing", [1, 2])
def test_a_missing_segment_is_noticed(missing: int) -> None:
    files, batches = closed_log([1] * 30, REFUSE)
    paths = [DIRECTORY / name for name in files.list(DIRECTORY) if name.endswith(".log")]
    files.remove(paths[missing])
    with pytest.raises(CorruptLogError, match="are missing after it"):
        open_log(files.clone(), REFUSE)
    log = open_log(files, SMALL)
    assert everything(log) == batches[: log.end_offset]
    assert log.end_offset == int(paths[missing].stem)


@pytest.mark.slow
@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize("left", [0, 1, 60, 61, 66, 68, None])
def test_segments_behind_a_truncated_one_stay(clean: bool, number: int, left: int | None) -> None:
    """`left` bytes are left, or the file is gone. If no other replica had these batches, the later
    ones were once lost, too."""
    files, batches = closed_log([1] * 30)
    paths = [DIRECTORY / name for name in files.list(DIRECTORY) if name.endswith(".log")]
    start = int(paths[number].stem)
    end = int(paths[number + 1].stem)
    if left is not None:
        files.replace_content(paths[number], files.content(paths[number])[:left])
    elif number:
        files.remove(paths[number])
    else:
        return  # The log begins later then.
    for _ in range(2):
        log = open_log(files, clean_shutdown=clean, known_durable=Offset(1 << 62))
        assert log.end_offset == 30
        assert not log.recovery.lost_something
        assert [error.reason for error in log.recovery.damaged]
        found = dict[Offset, bytes]()
        at = Offset(0)
        while at < 30:
            try:
                data = log.read(at, 1)
            except CorruptLogError:
                at = log.mark_and_skip_damage(at)
            else:
                found[at] = data
                at = Offset(at + 1)
        assert {*range(30)} - {*found} <= {*range(start, end)}
        assert all(batches[at] == data for at, data in found.items())
        log.abandon()


@pytest.mark.slow
@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("checkpointed", [True, False])
def test_a_missing_first_segment_is_noticed(clean: bool, checkpointed: bool) -> None:
    """But not if retention has removed it."""
    files, _ = closed_log([1] * 30)
    if not checkpointed:
        files.remove(DIRECTORY / LEADER_EPOCH_CHECKPOINT)
    expired = files.clone()
    files.remove(FIRST)
    log = open_log(files, clean_shutdown=clean, recovery_point=Offset(30))
    assert log.recovery.missing_from == 0
    assert log.recovery.lost_something
    log = open_log(expired)
    (first, *_) = log.detach_before(Offset(10))
    log.checkpoint()
    first.remove()
    log.abandon()
    assert not open_log(expired, clean_shutdown=clean).recovery.lost_something


@pytest.mark.slow
def test_a_damaged_index_does_not_change_results() -> None:
    """Each entry of an index is verified when it is used."""
    files, batches = closed_log([1, 2, 1] * 12)
    names = [name for name in files.list(DIRECTORY) if "index" in name]
    assert sum(len(files.content(DIRECTORY / name)) for name in names) > 100
    for name in names:
        for at in range(len(files.content(DIRECTORY / name))):
            damaged = files.clone()
            damaged.damage(DIRECTORY / name, at, 0x11)
            for clean in (True, False):
                log = open_log(damaged.clone(), clean_shutdown=clean)
                assert_all_there(log, batches)


@pytest.mark.slow
def test_an_incomplete_or_missing_index_does_not_change_results() -> None:
    files, batches = closed_log([1, 2, 1] * 6)
    for name in [name for name in files.list(DIRECTORY) if "index" in name]:
        for size in range(len(files.content(DIRECTORY / name))):
            damaged = files.clone()
            damaged.replace_content(DIRECTORY / name, files.content(DIRECTORY / name)[:size])
            assert_all_there(open_log(damaged, clean_shutdown=True), batches)
        files_without = files.clone()
        files_without.remove(DIRECTORY / name)
        assert_all_there(open_log(files_without, clean_shutdown=True), batches)


def assert_all_there(log: Log, batches: list[bytes]) -> None:
    for offset in range(0, log.end_offset, 3):
        assert log.read(Offset(offset), 0) == log.read(Offset(offset), 1)
    assert everything(log, 10_000) == batches
    assert everything(log, 200) == batches
    bases = [batch_base(one_batch) for one_batch in batches]
    for time in range(0, bases[-1] + 1, 5):
        found = offset_for_timestamp(log, NOW_MS + time)
        assert found is not None
        assert found.offset == min(base for base in bases if base >= time)
    youngest = youngest_record(log)
    assert youngest is not None
    assert youngest.offset == batch_base(batches[-1])


@CONFIGS
def test_recovery_is_idempotent(config: LogConfig) -> None:
    files, batches = closed_log([1] * 20, config)
    path = DIRECTORY / max(name for name in files.list(DIRECTORY) if name.endswith(".log"))
    files.replace_content(path, files.content(path)[:-3])
    first = open_log(files, config)
    assert len(first.recovery.truncations) == 1
    after = files.snapshot()
    again = open_log(files, config)
    assert again.recovery.truncations == ()
    assert again.epochs == first.epochs
    assert files.snapshot() == after
    assert everything(again) == batches[:-1]


def test_a_recovery_that_is_interrupted_at_any_operation_can_be_repeated() -> None:
    files, batches = closed_log([1] * 30)
    paths = [DIRECTORY / name for name in files.list(DIRECTORY) if name.endswith(".log")]
    files.damage(paths[1], 5, 0xFF)  # Truncates the log there, and removes several segments.
    kept = batches[: int(paths[1].stem)]
    cuts_off = 0
    while True:
        disk = files.clone()
        disk.crash_at_operation = cuts_off
        try:
            assert everything(open_log(disk)) == kept
            break
        except PowerCutError:
            cuts_off += 1
        disk.crash(Random(cuts_off))
        assert everything(open_log(disk)) == kept
    assert cuts_off > 20


@pytest.mark.parametrize("recovery_point", range(0, 31, 3))
def test_records_before_the_recovery_point_are_not_checked(recovery_point: int) -> None:
    files, batches = closed_log([1] * 30)
    log = open_log(files.clone(), recovery_point=Offset(recovery_point))
    assert everything(log) == batches
    scanned = open_log(files.clone())
    assert log.epochs == scanned.epochs
    assert log.recovery.bytes_checked <= scanned.recovery.bytes_checked
    if recovery_point == 30:
        assert log.recovery.bytes_checked < scanned.recovery.bytes_checked / 2


@pytest.mark.slow
@pytest.mark.parametrize("checkpointed", [1, 2, 7, 150, 299, 300])
@pytest.mark.parametrize("epochs", [(1, 1), (1, 2), (1, 1, 1, 4)])
def test_a_recovery_point_within_a_segment(checkpointed: int, epochs: tuple[int, ...]) -> None:
    """After a crash, only the block of the last checkpoint, and later records, are checked."""
    files = SimFiles()
    config = LogConfig(index_interval_bytes=200)
    log = open_log(files, config)
    times = Random(checkpointed)
    for base in range(300):
        if base == checkpointed:
            log.write_indexes()
            point = log.checkpoint()
        epoch = epochs[base * len(epochs) // 300]
        log.append(batch(base, epoch=epoch, timestamp=times.randrange(1_000)))
    if checkpointed == 300:
        log.write_indexes()
        point = log.checkpoint()
    files.kill()
    scanned = open_log(files.clone(), config)
    resumed = open_log(files, config, recovery_point=point)
    unchecked = scanned.recovery.bytes_checked - resumed.recovery.bytes_checked
    block_start = checkpointed - checkpointed % SAVE_INTERVAL_RECORDS
    assert unchecked >= scanned.recovery.bytes_checked * block_start // 300 - 300
    for one in (scanned, resumed):
        one.append(batch(300, epoch=9, timestamp=500))
    assert everything(resumed) == everything(scanned)
    assert resumed.epochs == scanned.epochs
    for time in range(0, 1_000, 50):
        found = offset_for_timestamp(resumed, NOW_MS + time)
        assert found == offset_for_timestamp(scanned, NOW_MS + time)
    assert youngest_record(resumed) == youngest_record(scanned)


def test_an_epoch_that_goes_back_counts_as_damage() -> None:
    files = SimFiles()
    open_log(files).close()
    files.replace_content(FIRST, batch(0, epoch=3) + batch(1, epoch=2) + batch(2, epoch=3))
    with pytest.raises(CorruptLogError, match="epoch 2 follows epoch 3"):
        open_log(files, REFUSE)
    assert everything(open_log(files)) == [batch(0, epoch=3)]


@pytest.mark.parametrize("clean", [True, False])
def test_a_closed_segment_without_its_end_is_noticed(clean: bool) -> None:
    """Complete batches are missing, because they were not written before the next segment."""
    files, batches = closed_log([1] * 30)
    files.replace_content(FIRST, files.content(FIRST)[: -len(batches[0])])
    kept = len(files.content(FIRST)) // len(batches[0])
    log = open_log(files, clean_shutdown=clean, recovery_point=Offset(30))
    assert everything(log) == batches[:kept]
    assert log.recovery.truncations[-1].followed_by == kept + 1


@pytest.mark.parametrize("clean", [True, False])
def test_a_damaged_epoch_checkpoint_is_written_anew(clean: bool) -> None:
    files = SimFiles()
    log = open_log(files)
    for epoch in (1, 4, 12):
        fill(log, [1] * 8, epoch=epoch)
    log.close()
    path = DIRECTORY / LEADER_EPOCH_CHECKPOINT
    data = files.content(path)
    variants = [
        data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :] for at in range(len(data))
    ]
    variants += [b"", b"0\n2\n1 0\n4 8\n"]  # Kafka's format, without checksums.
    for variant in variants:
        damaged = files.clone()
        damaged.replace_content(path, variant)
        again = open_log(damaged, clean_shutdown=clean, recovery_point=Offset(20))
        assert again.epochs == log.epochs, variant
        assert decode(damaged.content(path)).starts == log.epochs.entries
