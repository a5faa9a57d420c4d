"""The checks in tests/process/workload.py find each kind of anomaly."""

import pytest

from tests.process.workload import Placed, check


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
