"""Fills a compacted topic with every kind of batch, for a share group to read.

Batches have one record or several, and any compression. They are plain, idempotent or
transactional, and transactions are committed or aborted. Compaction makes the other kinds: batches
with holes, empty batches of producers, and fillers. DeleteRecords can cut a batch in two.
"""

import asyncio
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

from broker.replica.producer_state import ProducerEpoch
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from klamm.storage.compression import Compression
from klamm.storage.records import NewRecord
from tests.sim.brokers.applications import ENDED, IN, Transactional
from tests.sim.brokers.client import REQUEST_S, RefusedError
from tests.sim.brokers.network import CLIENTS

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

BATCHES = 16
PAUSE_S_MAX = 6.0

UNIQUE = b"unique"
"""Begins the values of records whose key no other record has, so that compaction keeps them."""


class MixedWriter(Transactional):
    """Writes into one partition of `in`."""

    def __init__(self, world: "BrokersWorld", index: int) -> None:
        super().__init__(world)
        self.is_done = False
        self.last_offset = 0
        """The offset of the last batch that is known to be written."""
        self.deleted_before = 0
        """Earlier records may have been deleted."""
        self._index = index
        self._numbers = count()

    async def run(self) -> None:
        rng = self.world.rng
        for number in range(BATCHES):
            self.compression = rng.choice(list(Compression))
            write = rng.choice((self._write_plain, self._write_idempotent, self._write_transaction))
            await write()
            if number == BATCHES // 4 and rng.random() < 0.5:
                await self._delete_records()
            if number > BATCHES // 3 and rng.random() < 0.4:  # The others come together.
                await asyncio.sleep(rng.uniform(0, PAUSE_S_MAX))
        self.is_done = True

    def _records(self) -> list[NewRecord]:
        rng = self.world.rng
        records = []
        for _ in range(rng.choice((1, 1, 2, 4))):
            name = b"%s %d" % (UNIQUE, next(self._numbers))
            replaced = NewRecord(rng.choice((b"replaced", None)), b"key")
            records.append(NewRecord(name, name) if rng.random() < 0.6 else replaced)
        return records

    async def _write_plain(self) -> None:
        self.last_offset = await self.append(self._index, IN, self._records())

    async def _write_idempotent(self) -> None:
        producer = ProducerEpoch(await self.world.next_id(0), 0)
        offset = await self.append(self._index, IN, self._records(), producer, 0)
        self.last_offset = max(self.last_offset, offset)

    async def _write_transaction(self) -> None:
        rng = self.world.rng
        name = f"mixed-{self._index}"
        try:
            producer = await self.begin(name)
            await self.append(self._index, IN, self._records(), producer, 0, name, 12)
            if rng.random() < 0.3:
                await self._write_plain()
            await self.end(name, producer, is_commit=rng.random() < 0.5, version=5)
        except RefusedError as error:
            if error.code not in ENDED:
                raise

    async def _delete_records(self) -> None:
        """Ask once, whatever comes of it."""
        world = self.world
        _, leader = self._leader(IN, self._index)
        if leader not in world.brokers:
            return
        self.deleted_before = world.rng.randint(0, self.last_offset)
        row = DeleteRecordsPartition(partition_index=self._index, offset=self.deleted_before)
        topics = [DeleteRecordsTopic(name=IN, partitions=[row])]
        request = DeleteRecordsRequest(topics=topics, timeout_ms=500)
        with suppress(ConnectionError):
            await world.network.ask(CLIENTS, leader, ApiKey.DELETE_RECORDS, 2, request, REQUEST_S)
