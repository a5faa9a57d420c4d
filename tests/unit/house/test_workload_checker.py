"""The checks in tests/process/workload.py find each kind of anomaly."""

import pytest

from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.process.workload import Placed, check, duplicates_within_an_epoch


def log(*values: int) -> list[Placed]:
    return [Placed(0, offset, value) for offset, value in enumerate(values)]


@pytest.mark.parametrize(
    ("acknowledged", "read", "wrong"),
    [
        (log(0, 1, 2), log(0, 1, 2), set()),
        # The record was not acknowledged, but may have been stored.
        (log(0, 1), log(0, 1, 2), set()),
        (log(0, 1, 2), log(0, 1), {"lost"}),
        (log(0, 1), [Placed(0, 0, 0), Placed(0, 2, 1)], {"moved"}),
        (log(0, 1), log(0, 1, 1), {"duplicated"}),
        ([], log(0, 2, 1), {"disordered"}),
        # An acknowledgement without an offset still promises that the record is stored.
        ([Placed(0, None, 0), Placed(0, 1, 1)], log(0, 1), set()),
        ([Placed(0, None, 0), Placed(0, 1, 1)], [Placed(0, 1, 1)], {"lost"}),
        # Only a later acknowledgement in the same partition explains a missing offset.
        ([Placed(0, None, 0), Placed(0, None, 1)], log(0, 1), {"moved"}),
        ([Placed(0, 0, 0), Placed(0, None, 1)], log(0, 1), {"moved"}),
        ([Placed(0, None, 0), Placed(1, 0, 1)], [*log(0), Placed(1, 0, 1)], {"moved"}),
        # The same value in another partition is another record.
        (log(0), [*log(0), Placed(1, 0, 0)], set()),
    ],
)
def test_each_anomaly_is_found(
    acknowledged: list[Placed], read: list[Placed], wrong: set[str]
) -> None:
    report = check(acknowledged, read)
    names = ("lost", "moved", "duplicated", "disordered")
    assert {name for name in names if getattr(report, name)} == wrong
    assert report.clean == (not wrong)


def test_only_the_first_copy_in_each_producer_epoch_is_allowed() -> None:
    producer_epochs = (0, 0, 1, 1)
    log = b"".join(
        build_batch(
            [NewRecord(key=None, value=b"7")],
            base_offset=Offset(offset),
            leader_epoch=Epoch(0),
            timestamp_ms=0,
            producer_id=1,
            producer_epoch=producer_epoch,
            base_sequence=0,
        )
        for offset, producer_epoch in enumerate(producer_epochs)
    )
    read = [Placed(0, offset, 7) for offset in range(len(producer_epochs))]
    assert duplicates_within_an_epoch(read, {0: log}) == [read[1], read[3]]
