"""A node collects old garbage on a timer, but only while that takes less than a step."""

import gc
import weakref
from collections.abc import Iterator

import pytest

from klamm import node
from klamm.common import gc_tuning
from klamm.common.gc_tuning import TIMED_BLOCKS_MAX, fits_in_one_step
from tests.deadline import wait_until


@pytest.mark.parametrize(
    ("heap_blocks", "fits"),
    [
        pytest.param(0, False, id="unknown size"),
        pytest.param(280_000, True, id="an empty broker"),
        pytest.param(530_000, True, id="2,000 partitions, 40 ms"),
        pytest.param(TIMED_BLOCKS_MAX, True, id="at the limit"),
        pytest.param(TIMED_BLOCKS_MAX + 1, False, id="over the limit"),
        pytest.param(820_000, False, id="4,000 partitions, 150 ms"),
    ],
)
def test_only_a_small_heap_fits_in_one_step(heap_blocks: int, fits: bool) -> None:
    assert fits_in_one_step(heap_blocks) is fits


class Cycle:
    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def unfrozen_afterwards() -> Iterator[None]:
    yield
    gc.unfreeze()


@pytest.mark.usefixtures("unfrozen_afterwards")
async def test_a_node_measures_its_heap_before_each_collection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    heap_blocks = 0
    measurements = 0

    def measure() -> int:
        nonlocal measurements
        measurements += 1
        return heap_blocks

    async def is_old_garbage_collected() -> bool:
        cycle = Cycle()
        gc.collect()  # The cycle survives, and is now among the oldest objects.
        reference = weakref.ref(cycle)
        del cycle
        measured_before = measurements
        await wait_until(lambda: measurements > measured_before)
        return reference() is None

    monkeypatch.setattr(gc_tuning, "TIMED_INTERVAL_S", 0.001)
    monkeypatch.setattr("sys.getallocatedblocks", measure)
    node.on_started()
    heap_blocks = TIMED_BLOCKS_MAX
    assert await is_old_garbage_collected()
    heap_blocks = TIMED_BLOCKS_MAX + 1
    assert not await is_old_garbage_collected()
    heap_blocks = TIMED_BLOCKS_MAX
    assert await is_old_garbage_collected()
