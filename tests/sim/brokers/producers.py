"""An idempotent producer with acks=all and several batches in flight, also from its start.

Now and then it is replaced by one with a new id, which the partition does not know. It sends its
first batches in one of two ways:

- On one connection, as librdkafka does.
- Each by itself, as Java's producer does while the leader changes. It repeats a batch only once all
  earlier ones are acknowledged.

No batch may overtake another, and none may get OUT_OF_ORDER_SEQUENCE_NUMBER, after which librdkafka
would renumber its batches.

An impatient producer also repeats batches while their first copies are not replicated yet.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from broker.replica.producer_state import REMEMBERED_BATCHES_MAX, ProducerEpoch
from klamm.storage.records import NewRecord
from tests.sim.brokers.client import Client

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

PAUSE_S_MAX = 1.0

REPLACED = 0.5
"""Probability that the next batches are the first ones of a new producer."""
ON_ONE_CONNECTION = 0.7
"""Share of the producers that send their first batches on one connection."""
KEY_BYTES = 0, 0, 300
"""A disk that is nearly full refuses a large batch, and takes a small one."""
PATIENCE_S_MAX = 0.004
"""How long an impatient producer waits for its first attempt. Replication takes about as long."""


class Producer(Client):
    """Writes the numbers below `count`, each in a batch of its own."""

    def __init__(self, world: "BrokersWorld", topic: str, index: int, count: int) -> None:
        super().__init__(world)
        self.index = index
        self.acked: dict[int, int | None] = {}
        """The acknowledged offset of each number. None if only a later number was acknowledged,
        from which librdkafka concludes that this one is stored, too."""
        self.is_done = False
        self.is_impatient = False
        self._topic = topic
        self._count = count
        self._producer = ProducerEpoch(-1, -1)
        self._first = 0
        """The number that has sequence number 0."""

    async def run(self) -> None:
        rng = self.world.rng
        start = 0
        while start < self._count:
            end = min(self._count, start + rng.randint(1, REMEMBERED_BATCHES_MAX))
            batches = {
                number: [NewRecord(b"all %d" % number, bytes(rng.choice(KEY_BYTES)))]
                for number in range(start, end)
            }
            is_new = start == 0 or rng.random() < REPLACED
            if is_new:
                self._producer = ProducerEpoch(await self.world.next_id(0), 0)
                self._first = start
            if is_new and rng.random() < ON_ONE_CONNECTION:
                await self._send_in_order(batches)
            else:
                await self._send_apart(batches)
            start = end
            await asyncio.sleep(rng.uniform(0, PAUSE_S_MAX))
        self.is_done = True

    async def _send_apart(self, batches: dict[int, list[NewRecord]]) -> None:
        first_attempts = [
            self.try_append(
                self.index,
                self._topic,
                self.produce_request(
                    self.index, self._topic, records, self._producer, number - self._first
                ),
            )
            for number, records in batches.items()
        ]
        offsets: list[int | None] = [None] * len(batches)
        patience_s = self.world.rng.uniform(0, PATIENCE_S_MAX) if self.is_impatient else None
        with suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                offsets = await asyncio.gather(*first_attempts)
        for (number, records), offset in zip(batches.items(), offsets, strict=True):
            self.acked[number] = await self._repeat(number, records) if offset is None else offset

    async def _repeat(self, number: int, records: Sequence[NewRecord]) -> int:
        """Send a batch until it is acknowledged."""
        sequence = number - self._first
        return await self.append(self.index, self._topic, records, self._producer, sequence)

    async def _send_in_order(self, batches: dict[int, list[NewRecord]]) -> None:
        requests = [
            self.produce_request(self.index, self._topic, records, self._producer, sequence)
            for sequence, records in enumerate(batches.values())
        ]
        offsets = await self.append_in_order(self.index, self._topic, requests)
        self.acked.update(zip(batches, offsets, strict=True))
