"""The power fails at each operation of the store. Everything that it had confirmed must remain."""

from dataclasses import replace
from random import Random

import pytest

from controller.quorum.disk.known_voters import has_peers_check
from controller.quorum.disk.startup_recovery import open_disk
from controller.quorum.disk.store import LogStore
from controller.raft.effects import AppendRecords, SaveQuorumState
from controller.raft.voters import ReplicaKey
from klamm.common.clock import SystemClock
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.storage.log import LogConfig
from klamm.storage.records import NewRecord
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.controller.quorum.flushes import flushed
from tests.unit.controller.quorum.stores import ROOT, VOTE

OTHERS = has_peers_check(NodeId(1), configured=True)
CONFIG = LogConfig(segment_bytes=300)
"""Each segment has a few batches."""


class Confirmed:
    """What the store has confirmed so far."""

    def __init__(self) -> None:
        self.epoch = Epoch(0)
        self.saving = Epoch(0)
        self.durable = Offset(0)


async def work(store: LogStore, said: Confirmed) -> None:
    """Append, roll, flush, save, truncate and close, in the driver's order."""
    end = said.durable
    for epoch in (Epoch(1), Epoch(2), Epoch(2_500)):
        said.saving = epoch
        voted = ReplicaKey(node_id=NodeId(2))
        await store.save(SaveQuorumState(epoch=epoch, voted_for=voted, leader=NO_NODE))
        said.epoch = epoch
        for _ in range(4):
            records = (NewRecord(value=b"v" * 30),)
            store.append_records(AppendRecords(base_offset=end, epoch=epoch, records=records))
            end = Offset(end + 1)
        said.durable = await flushed(store)
        bounds = store._bounds
        bounds.write_now(replace(bounds.bounds, end_offset=said.durable, epoch=epoch))
        # A follower does not need records any more that it truncates.
        said.durable = end = Offset(end - 2)
        await store.truncate(end)
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_a_power_cut_at_any_operation_loses_nothing_that_was_confirmed(seed: int) -> None:
    operation = 0
    while True:
        files = SimFiles()
        said = Confirmed()
        store = LogStore.open(files, ROOT, SystemClock(), CONFIG, has_peers=OTHERS)
        files.crash_at_operation = files.operations + operation
        try:
            await work(store, said)
            ended = True
        except PowerCutError:
            ended = False
        files.crash(Random(1_000 * seed + operation))
        lost = files.clone()
        found = open_disk(files, ROOT, CONFIG, has_peers=OTHERS)
        assert found.recovery_reason is None, f"operation {operation}: {found.recovery_reason}"
        assert found.saved.epoch in {said.epoch, said.saving}
        assert found.log.end_offset >= said.durable
        if found.saved.epoch > 0:
            # If the vote is lost too, the voter must continue in an epoch without a vote.
            lost.remove(VOTE)
            instead = open_disk(lost, ROOT, CONFIG, has_peers=OTHERS).saved
            assert instead.voted_for is None
            assert instead.epoch > found.saved.epoch, (
                f"operation {operation}: it may vote twice in an epoch"
            )
        if ended:
            break
        operation += 1
    assert operation > 60
