"""Directed scenarios for late requests, and for brokers that have been replaced.

Random faults also deliver requests late, but rarely at the one moment at which that does harm.
"""

import asyncio
import struct
from functools import partial
from typing import Any

from broker.groups.coordinator import OFFSETS_TOPIC
from broker.listener.dispatch import Client
from klamm.common.ids import NO_OFFSET, NodeId
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.end_txn import EndTxnRequest
from klamm.protocol.messages.list_offsets import (
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from klamm.protocol.results import error_finder
from klamm.storage.records import NewRecord
from tests.sim.brokers.applications import IN, OUT
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.client import REQUEST_S
from tests.sim.brokers.directed_transactions import UndelayedStory
from tests.sim.brokers.network import CLIENTS, FOLLOWER_FETCH_VERSION, PATIENCE_S, Connection, Reply
from tests.sim.brokers.stories import GROUP, Copier
from tests.sim.brokers.world import BROKERS

LEADER, GROUP_COORDINATOR, TRANSACTION_COORDINATOR = BROKERS

UNAWARE_S = 3.0


def _commit_request(offset: int) -> OffsetCommitRequest:
    row = OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
    topics = [OffsetCommitRequestTopic(name=IN, partitions=[row])]
    return OffsetCommitRequest(group_id=GROUP, topics=topics)


async def _commit(client: Copier, offset: int) -> None:
    key = ApiKey.OFFSET_COMMIT
    request = _commit_request(offset)
    await client.coordinate(OFFSETS_TOPIC, GROUP, key, 8, request, error_finder(key, 8))


class LateEndTxn(UndelayedStory):
    """A commit arrives after its retry, during the producer's next transaction."""

    version = 0

    async def tell(self) -> tuple[list[bytes], int]:
        copier = self.first
        await copier.write(b"committed")
        abandoned = copier.abandon(TRANSACTION_COORDINATOR)
        await copier.finish(is_commit=True)
        await copier.write(b"aborted")
        late = EndTxnRequest(
            transactional_id=copier.name,
            producer_id=copier.producer.producer_id,
            producer_epoch=copier.producer.epoch,
            committed=True,
        )
        await self.world.network.ask_on(CLIENTS, abandoned, ApiKey.END_TXN, 3, late, REQUEST_S)
        await copier.finish(is_commit=False)
        return [b"committed"], NO_OFFSET


class LateOffsetCommit(UndelayedStory):
    """An offset commit arrives after the next one, which may have gone to another coordinator."""

    async def tell(self) -> tuple[list[bytes], int]:
        abandoned = self.first.abandon(GROUP_COORDINATOR)
        has_failover = self.world.rng.random() < 0.5
        if has_failover:
            await self._move_coordinator(LEADER)
        await _commit(self.first, 5)
        if has_failover:
            await self._move_coordinator(GROUP_COORDINATOR)
        late = _commit_request(1)
        await self.world.network.ask_on(
            CLIENTS, abandoned, ApiKey.OFFSET_COMMIT, 8, late, REQUEST_S
        )
        return [], 5

    async def _move_coordinator(self, to: NodeId) -> None:
        world = self.world
        await world.operate(partial(world.controllers.move_leader, OFFSETS_TOPIC, 0, to))
        end = world.controllers.end
        await self._until(
            "all brokers know the coordinator",
            lambda: all(broker.image.provenance.offset >= end for broker in world.brokers.values()),
        )
        await self.second.stable_offset()


class UnawareCoordinator(UndelayedStory):
    """A transaction writes to a recreated topic, of which its coordinator has not heard."""

    async def tell(self) -> tuple[list[bytes], int]:
        world = self.world
        unaware = GROUP_COORDINATOR, TRANSACTION_COORDINATOR
        world.controllers.move(OUT, 0, unaware)
        await self._until("the partition has moved", lambda: not world.brokers[LEADER].replica(OUT))
        await self.second.write(b"former")
        await self.second.finish(is_commit=False)
        for broker in unaware:
            world.brokers[broker].hears_metadata_from_s = world.loop.time() + UNAWARE_S
        world.controllers.delete_topic(OUT)
        world.controllers.create_topic(OUT, 1, {}, on=(LEADER,))
        await self._until("it leads", lambda: self._has_only_replica(LEADER))
        await self.first.write(b"aborted")
        await self.first.finish(is_commit=False)
        await asyncio.sleep(UNAWARE_S)
        await self.first.write(b"committed")
        await self.first.finish(is_commit=True)
        return [b"committed"], NO_OFFSET

    def _has_only_replica(self, broker: NodeId) -> bool:
        replica = self.world.brokers[broker].replica(OUT)
        return replica is not None and replica.leader is not None and not replica.leader.followers


class _Sockets:
    """Stands in front of a broker, and keeps its followers' fetches waiting until it is read."""

    def __init__(self, broker: SimBroker) -> None:
        self.waiting_count = 0
        self.is_read = asyncio.Event()
        self._broker = broker

    @property
    def incarnation(self) -> str | None:
        return self._broker.incarnation

    async def serve(self, frame: bytes, reply: Reply, client: Client) -> None:
        if struct.unpack_from(">hh", frame) == (ApiKey.FETCH, FOLLOWER_FETCH_VERSION):
            self.waiting_count += 1
            await self.is_read.wait()
        await self._broker.serve(frame, reply, client)


class WokenBroker(UndelayedStory):
    """A frozen leader or coordinator wakes up with a request that is newer than its state. It
    reads that request first, and then the fetches that its followers sent before the freeze."""

    async def tell(self) -> tuple[list[bytes], int]:
        world = self.world
        is_leader = world.rng.random() < 0.5
        frozen = world.brokers[LEADER if is_leader else GROUP_COORDINATOR]
        await _commit(self.first, 1)
        sockets = world.network.servers[frozen.id] = _Sockets(frozen)
        await self._until("both followers have fetched", lambda: sockets.waiting_count >= 2)
        world.loop.pause(frozen.process)
        await self.second.append(0, OUT, [NewRecord(b"new", key=b"new")], *await self._idempotent())
        await _commit(self.second, 2)
        asking = asyncio.create_task(self._end_offset() if is_leader else self._committed())
        await asyncio.sleep(0.1)
        world.loop.resume(frozen.process)
        await asyncio.sleep(0.001)
        sockets.is_read.set()
        found = await asking
        assert found in (None, 1 if is_leader else 2), f"broker {frozen.id} reports offset {found}"
        return [b"new"], 2

    async def _idempotent(self) -> tuple[Any, int]:
        return self.second.producer._replace(producer_id=await self.world.next_id(0), epoch=0), 0

    async def _end_offset(self) -> int | None:
        topics = [ListOffsetsTopic(name=OUT, partitions=[ListOffsetsPartition(timestamp=LATEST)])]
        request = ListOffsetsRequest(replica_id=-1, topics=topics)
        row = await self._ask(LEADER, ApiKey.LIST_OFFSETS, 2, request)
        return None if row is None else int(row.offset)

    async def _committed(self) -> int | None:
        topics = [OffsetFetchRequestTopic(name=IN, partition_indexes=[0])]
        request = OffsetFetchRequest(group_id=GROUP, topics=topics)
        row = await self._ask(GROUP_COORDINATOR, ApiKey.OFFSET_FETCH, 3, request)
        return None if row is None else int(row.committed_offset)

    async def _ask(self, broker: NodeId, key: ApiKey, version: int, request: object) -> Any:
        """Return the only partition of the response, or None after an error."""
        response = await self.world.network.ask_on(
            CLIENTS, Connection(broker), key, version, request, PATIENCE_S
        )
        return None if error_finder(key, version)(response) else response.topics[0].partitions[0]
