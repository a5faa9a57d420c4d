"""A scenario in which topics are deleted and created again while slow threads expire, compact and
flush their logs. Nothing that was begun for the former topic may reach the files of the new one."""

import asyncio

from klamm.storage.checkpoint import CLEANER_CHECKPOINT
from klamm.storage.records import NewRecord
from klamm.storage.segment import CLEANED_SUFFIX
from tests.sim.brokers.broker import DATA
from tests.sim.brokers.mismatches import Mismatches, Place, stored_bytes
from tests.sim.brokers.world import BROKERS, PARTITIONS
from tests.sim.disk import SimFiles
from tests.sim.threads import STALL_S

TOPIC = "again"

FORMER_PRODUCERS = 4_242_424_200
FORMER_MARK = b"42424242"
"""The former topics' records have this as their value, and within their producer ids."""

SMALL = {"internal.segment.bytes": "200"}
EXPIRING = {**SMALL, "retention.ms": "100"}
COMPACTED = {**SMALL, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}


class Recreations(Mismatches):
    STEPS = 5
    STALLS = 0.25
    KINDS = ("recreate", "recreate", "recreate", "recreate", "restart")

    def create_topics(self) -> None:
        self._create_topic(TOPIC, BROKERS, PARTITIONS)

    def check(self) -> None:
        super().check()
        for place in self._places():
            for node_id in place.row.isr:
                if self._replica(place, node_id):
                    self._check_directory(place, self.world.brokers[node_id].files)

    def _check_directory(self, place: Place, disk: SimFiles) -> None:
        stored = stored_bytes(disk, place.name)
        gone = [it.value for it in self.written if it.is_in(place) and it.value not in stored]
        assert not gone, f"a replica of {place.name} has no file with {gone}"
        for path, data in disk.snapshot().items():
            is_of_compaction = path.name == CLEANER_CHECKPOINT or CLEANED_SUFFIX in path.name
            if path.parent == DATA / str(place.name) and (is_of_compaction or FORMER_MARK in data):
                raise AssertionError(f"{path} is of a former topic")

    async def _recreate(self) -> None:
        rng = self.world.rng
        configs = rng.choice((EXPIRING, EXPIRING, COMPACTED, COMPACTED, SMALL))
        self._create_topic(TOPIC, BROKERS, PARTITIONS, configs)
        await self._until_in_sync()
        for number in range(rng.randint(1, 8)):
            await asyncio.gather(*(self._write_former(place, number) for place in self._places()))
        await asyncio.sleep(rng.uniform(0, 1))
        self.create_topics()
        await self._until_in_sync()
        await self._write()
        for _ in range(round(STALL_S[1] / 0.2)):
            await asyncio.sleep(0.2)
            self.check()

    async def _write_former(self, place: Place, number: int) -> None:
        if leader := self._leader(place):
            record = NewRecord(FORMER_MARK, key=b"key")
            producer_id = FORMER_PRODUCERS + number
            await self._append(
                leader, record, producer_id=producer_id, producer_epoch=0, base_sequence=0
            )

    async def _restart(self) -> None:
        broker = self._victim()
        if self.world.rng.random() < 0.5:
            broker.stop()
            await self._until(f"broker {broker.id} has stopped", lambda: not broker.is_up)
        await self._end(broker)
        await self._start(broker)
