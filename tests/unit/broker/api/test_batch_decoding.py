"""The batches of a request share trips to the thread, and other requests get their turns."""

import asyncio
import threading

import pytest

from broker import records_thread
from broker.api import batch_decoding
from klamm.common.ids import PartitionKey
from tests.deadline import DEADLINE_S


async def test_a_trip_ends_after_its_time(monkeypatch: pytest.MonkeyPatch) -> None:
    order: list[str] = []
    monkeypatch.setattr("time.thread_time", lambda: 0.002 * len(order))

    def request(name: str, batches: int) -> dict[PartitionKey, batch_decoding.DecodeTask]:
        def decode_batch() -> memoryview:
            order.append(name)
            return memoryview(b"")

        return {
            (name, index): batch_decoding.DecodeTask(1, 0, decode_batch) for index in range(batches)
        }

    are_queued = threading.Event()

    async def release() -> None:
        are_queued.set()

    await asyncio.gather(
        records_thread.run(are_queued.wait),
        batch_decoding.decode_in_thread(request("a", 7)),
        batch_decoding.decode_in_thread(request("b", 1)),
        release(),
    )
    assert "".join(order) == "aaabaaaa"


async def test_no_batch_is_decoded_once_the_others_have_grown_by_exactly_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batch_decoding, "GROWTH_BYTES_MAX", 10)
    task = batch_decoding.DecodeTask(1, 0, lambda: memoryview(bytes(10)))
    async with asyncio.timeout(DEADLINE_S):
        decoded = await batch_decoding.decode_in_thread({("a", 0): task, ("a", 1): task})
    assert list(decoded.batches) == [("a", 0)]
    assert list(decoded.errors) == [("a", 1)]
