"""Producer ids are unique, and are fetched before they are needed."""

import asyncio

import pytest

from broker.control.producer_ids import PREFETCH_THRESHOLD, ProducerIds
from klamm.common.errors import UnreachableError
from klamm.common.ids import NodeId, Offset
from klamm.v1 import controller_pb2 as pb
from tests.deadline import DEADLINE_MS, wait_until

BLOCK = 1_000


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.control.producer_ids.RETRY_S", 0.001)


class BrokerEpochSource:
    broker_epoch = Offset(5)


class Allocator:
    def __init__(self) -> None:
        self.asked = 0
        self.gate = asyncio.Event()
        self.gate.set()
        self.fail = False

    async def allocate_producer_ids(
        self, request: pb.AllocateProducerIdsRequest, timeout_ms: int = 0
    ) -> pb.AllocateProducerIdsResponse:
        assert (request.broker_id, request.broker_epoch) == (3, 5)
        self.asked += 1
        first = self.asked * 10 * BLOCK
        await self.gate.wait()
        if self.fail:
            raise UnreachableError("nobody leads")
        return pb.AllocateProducerIdsResponse(first_producer_id=first, count=BLOCK)


async def test_all_ids_differ_over_many_blocks() -> None:
    allocator = Allocator()
    ids = ProducerIds(allocator, NodeId(3), BrokerEpochSource())
    given = [await ids.next_id(DEADLINE_MS) for _ in range(3 * BLOCK)]
    assert len(set(given)) == len(given)
    assert 3 <= allocator.asked <= 4
    await ids.close()


async def test_concurrent_calls_get_different_ids() -> None:
    ids = ProducerIds(Allocator(), NodeId(3), BrokerEpochSource())
    given = await asyncio.gather(*(ids.next_id(DEADLINE_MS) for _ in range(2 * BLOCK + 1)))
    assert len(set(given)) == len(given)
    await ids.close()


async def test_the_next_block_is_fetched_before_the_current_one_ends() -> None:
    allocator = Allocator()
    ids = ProducerIds(allocator, NodeId(3), BrokerEpochSource())
    for _ in range(BLOCK - PREFETCH_THRESHOLD - 1):
        await ids.next_id(DEADLINE_MS)
    assert allocator.asked == 1
    await ids.next_id(DEADLINE_MS)
    await asyncio.sleep(0)
    assert allocator.asked == 2
    await ids.close()


async def test_ids_are_available_without_controllers_until_the_block_ends() -> None:
    allocator = Allocator()
    ids = ProducerIds(allocator, NodeId(3), BrokerEpochSource())
    await ids.next_id(DEADLINE_MS)
    allocator.fail = True
    for _ in range(BLOCK - 1):
        await ids.next_id(DEADLINE_MS)
    with pytest.raises(UnreachableError, match="failed to allocate"):
        await ids.next_id(20)
    allocator.fail = False
    await ids.next_id(DEADLINE_MS)
    await ids.close()


async def test_waiting_for_an_id_times_out() -> None:
    allocator = Allocator()
    allocator.gate.clear()
    ids = ProducerIds(allocator, NodeId(3), BrokerEpochSource())
    with pytest.raises(UnreachableError, match="within 20 ms"):
        await ids.next_id(20)
    await ids.close()


async def test_the_first_block_is_requested_until_it_arrives(
    caplog: pytest.LogCaptureFixture,
) -> None:
    allocator = Allocator()
    allocator.fail = True
    ids = ProducerIds(allocator, NodeId(3), BrokerEpochSource())
    ids.prefetch()
    await wait_until(lambda: allocator.asked >= 3)
    assert caplog.text.count("failed to allocate producer ids") == 1

    allocator.fail = False
    failed = allocator.asked
    await wait_until(lambda: allocator.asked > failed)
    allocator.fail = True
    ids.prefetch()  # As after another registration.
    assert await ids.next_id(0) == (failed + 1) * 10 * BLOCK
    await ids.close()
