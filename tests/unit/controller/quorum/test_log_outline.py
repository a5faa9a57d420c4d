"""The outline of the end of a log, which DescribeQuorum returns."""

from collections.abc import Iterable

from controller.quorum.disk.log_outline import RUNS_MAX, LogOutline
from klamm.common.ids import Epoch, Offset
from klamm.metadata.codec import encode
from klamm.metadata.records import Cause, NoOpRecord
from klamm.storage.record_batch import build_batch
from klamm.v1 import quorum_pb2 as pb
from tests.unit.controller.quorum import stores

DATA = pb.LOG_RUN_KIND_DATA


def no_op(offset: int) -> bytes:
    records = encode((NoOpRecord(),), Cause(principal="Controller:1", request="NoOp"))
    return build_batch(
        records, base_offset=Offset(offset), leader_epoch=Epoch(7), timestamp_ms=1, base_sequence=7
    )


def listed(runs: Iterable[pb.LogRun]) -> list[tuple[int, int, int, int]]:
    return [(run.start_offset, run.end_offset, run.epoch, run.kind) for run in runs]


def test_changes_and_no_op_records_of_one_epoch_are_one_run() -> None:
    outline = LogOutline()
    for offset in range(0, 200, 2):
        outline.append(stores.batch(offset) + no_op(offset + 1))
    outline.append(stores.batch(200, epoch=8))
    assert listed(outline.to_wire().runs) == [(0, 200, 7, DATA), (200, 201, 8, DATA)]


def test_only_the_latest_runs_are_kept() -> None:
    outline = LogOutline()
    for offset in range(200):
        outline.append(stores.batch(offset, epoch=offset + 1))
    assert [run.start_offset for run in outline.to_wire().runs] == [*range(200 - RUNS_MAX, 200)]


async def test_the_outline_follows_a_store_through_a_restart_and_a_truncation() -> None:
    store = stores.opened(stores.disk(records=10))
    store.load()
    store.append_fetched(no_op(10))
    await store.truncate(Offset(8))
    store.append_fetched(stores.batch(8, epoch=9))
    outline = store.outline.to_wire()
    store.close()
    assert listed(outline.runs) == [(0, 8, 7, DATA), (8, 9, 9, DATA)]
    assert listed(outline.truncated) == [(8, 11, 7, DATA)]
