"""Makes a surviving controller the only voter of a new quorum.

    1. Replay the log, and write the state to a snapshot with a temporary name: with raised epochs
       (`epoch_bump`), retention paused (`distrust`), and this controller as the only voter.
    2. Write a report, quorum-recovery-EPOCH.json.
    3. Write the new epoch to quorum-state.
    4. Rename the snapshot.

The snapshot's offset is beyond the end of the log, so the snapshot replaces the log at the next
start. A crash before the last step leaves the old quorum intact, apart from some skipped epochs.
"""

import json
from pathlib import Path
from typing import Any

from controller.quorum.control_records import encode_snapshot
from controller.quorum.disk.known_voters import no_peers
from controller.quorum.disk.store import LogStore
from controller.raft.effects import SaveQuorumState
from controller.recovery.compare import Comparison
from controller.recovery.distrust import with_expiry_paused
from controller.recovery.epoch_bump import bump_epochs
from klamm.common.clock import Clock
from klamm.common.errors import KlammError, StartError, StorageError, UnknownRecordError
from klamm.common.ids import NO_NODE, Offset, format_uuid, random_uuid
from klamm.metadata.loader import MetadataLoader
from klamm.storage.checkpoint import write_atomically
from klamm.storage.files import Files
from klamm.storage.log import LogConfig
from klamm.storage.record_batch import iter_batches
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError, PartFile

READ_BYTES_MAX = 4 * 1024 * 1024
"""How much of the log is read at a time."""


async def begin_new_quorum(
    files: Files, comparison: Comparison, clock: Clock, operator: str
) -> Path:
    """Durably make the chosen controller the only voter of a new quorum.

    Args:
        operator: The operator's name, for the report.

    Returns:
        The path of the report.

    Raises:
        StartError: The disk failed, or the log is damaged. The directory then holds either the old
            quorum or the new one, never a mixture.
    """
    chosen = comparison.chosen
    epoch = comparison.new_epoch
    # Without peers, damaged records cannot be fetched again, so the log must not be truncated.
    store = LogStore.open(files, chosen.path, clock, LogConfig(), has_peers=no_peers)
    try:
        part, begins_at = await _snapshot(store, comparison, clock)
        report = chosen.path / f"quorum-recovery-{epoch:010d}.json"
        text = json.dumps(_report(comparison, begins_at, clock.wall_ms(), operator), indent=2)
        write_atomically(files, report, text.encode() + b"\n")
        await store.save(SaveQuorumState(epoch=epoch, voted_for=None, leader=NO_NODE))
        part.finish()
        if not chosen.can_vote:
            await store.mark_recovered()
    except (OSError, StorageError, CorruptSnapshotError, OverflowError) as error:
        raise StartError(f"The new quorum could not be written: {error}.") from error
    finally:
        _close(store)
    return report


async def _snapshot(
    store: LogStore, comparison: Comparison, clock: Clock
) -> tuple[PartFile, Offset]:
    """Write the snapshot under a temporary name, and return the file and its offset."""
    loader = await _replay(store)
    if loader.end.offset != comparison.chosen.end_offset:
        raise StartError(f"The log now ends at {loader.end.offset}. Nothing was changed.")
    image = bump_epochs(with_expiry_paused(loader.image), clock.wall_ms(), random_uuid())
    batches = encode_snapshot(
        image,
        comparison.new_voters,
        last_timestamp_ms=loader.last_timestamp_ms,
        timestamp_ms=clock.wall_ms(),
    )
    part = store.snapshots.create(image.provenance)
    for batch, _ in batches:
        part.append(batch)
    part.verify()
    return part, image.provenance.offset


def _close(store: LogStore) -> None:
    try:
        store.close()
    except KlammError:
        return  # All data was flushed, or another error is being raised already.


def _report(
    comparison: Comparison, begins_at: Offset, now_ms: int, operator: str
) -> dict[str, Any]:
    chosen = comparison.chosen
    return {
        "version": 1,
        "who": operator,
        "timestamp_ms": now_ms,
        "cluster_id": chosen.meta.cluster_id,
        "epoch": comparison.new_epoch,
        "log_begins_at": begins_at,
        "holds_if": f"the log starts at or above offset {begins_at}",
        "chosen": chosen.meta.node_id,
        "unknown_from_offset": chosen.end_offset,
        "dropped": [
            {"node_id": survivor.meta.node_id, **divergence(comparison, survivor.meta.node_id)}
            for survivor in comparison.survivors
            if survivor is not chosen
        ],
        "removed_voters": [
            {"id": replica.node_id, "directory_id": format_uuid(replica.directory_id)}
            for replica in comparison.new_voters.removed
            if replica.directory_id is not None
        ],
    }


def divergence(comparison: Comparison, node_id: int) -> dict[str, Any]:
    """Describe where another surviving controller's log diverges from the chosen log."""
    survivor = next(
        survivor for survivor in comparison.survivors if survivor.meta.node_id == node_id
    )
    common = comparison.common_ends.get(survivor.meta.node_id)
    return {
        "common_end": common,
        "end_offset": survivor.end_offset,
        "records_not_in_chosen": None if common is None else max(0, survivor.end_offset - common),
    }


async def _replay(store: LogStore) -> MetadataLoader:
    """Replay a survivor's latest snapshot and whole log, including uncommitted records.

    Raises:
        StartError: A record cannot be read.
        StorageError, OSError: The disk failed.
    """
    loader = MetadataLoader()
    loaded = store.load()
    try:
        if loaded.snapshots:
            latest = loaded.snapshots[-1]
            data = store.snapshots.read(latest.snapshot_id, 0, latest.size_bytes)
            batches = (batch for _, batch in iter_batches(data))
            await loader.load_snapshot(latest.snapshot_id, batches)
        end = loaded.log.end_offset
        while loader.end.offset < end:
            loader.load(store.read(loader.end.offset, READ_BYTES_MAX, end), end)
    except (CorruptBatchError, CorruptSnapshotError, UnknownRecordError) as error:
        raise StartError(f"The metadata cannot be read: {error}.") from error
    return loader
