"""Allocates producer ids from blocks that the active controller assigns (KIP-730).

current block  [1000 … 1999]   next id = 1901, PREFETCH_THRESHOLD left
next block     [4000 … 4999]   requested before the current one is used up, so that nobody waits

Unlike a Kafka broker, this broker requests its first block as soon as it registers. Idempotent
producers can therefore start even if the quorum later loses its majority.
"""

import asyncio
from typing import Protocol

from broker.control.isr import BrokerEpochSource
from klamm.common.errors import KlammError, UnreachableError
from klamm.common.ids import NodeId
from klamm.telemetry import logs
from klamm.v1 import controller_pb2 as pb

_log = logs.logger(__name__)

PREFETCH_THRESHOLD = 100
"""The next block is requested when the current one has this many ids left."""

ALLOCATE_TIMEOUT_MS = 10_000

RETRY_S = 0.5
"""The pause after a failed request for a block."""


class Allocator(Protocol):
    """The part of ControllerClient that is used here."""

    async def allocate_producer_ids(
        self, request: pb.AllocateProducerIdsRequest, timeout_ms: int = ...
    ) -> pb.AllocateProducerIdsResponse: ...


class ProducerIds:
    """Producer ids that are unique in the cluster."""

    def __init__(
        self, controllers: Allocator, broker_id: NodeId, epoch_source: BrokerEpochSource
    ) -> None:
        self._controllers = controllers
        self._broker_id = broker_id
        self._epoch_source = epoch_source
        self._current_block = range(0)
        self._next_block = range(0)
        self._fetch_task: asyncio.Task[None] | None = None
        self._failures = logs.RepeatedFailures(_log, "failed to allocate producer ids, retrying")

    def prefetch(self) -> None:
        """Request a block in the background, if few ids are left. The broker must be registered."""
        if len(self._current_block) <= PREFETCH_THRESHOLD and not self._next_block:
            self._begin_fetch()

    async def next_id(self, timeout_ms: int) -> int:
        """Returns an unused producer id.

        Raises:
            UnreachableError: No block is left, and none was allocated in time.
        """
        if not self._current_block and not self._next_block:
            await self._wait_block(timeout_ms)
        if not self._current_block:
            self._current_block = self._next_block
            self._next_block = range(0)
        producer_id = self._current_block[0]
        self._current_block = self._current_block[1:]
        self.prefetch()
        return producer_id

    async def close(self) -> None:
        if self._fetch_task is not None:
            self._fetch_task.cancel()
            await asyncio.gather(self._fetch_task, return_exceptions=True)

    async def _wait_block(self, timeout_ms: int) -> None:
        """Wait for a block, and for another if other callers use up its ids first."""
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                while not self._current_block and not self._next_block:
                    await asyncio.shield(self._begin_fetch())
        except TimeoutError:
            why = f"failed to allocate producer ids within {timeout_ms} ms"
            raise UnreachableError(why) from None

    def _begin_fetch(self) -> asyncio.Task[None]:
        if self._fetch_task is None or self._fetch_task.done():
            self._fetch_task = asyncio.create_task(self._fetch_block(), name="producer ids")
        return self._fetch_task

    async def _fetch_block(self) -> None:
        """Request a block until one is allocated. A block whose response is lost stays unused."""
        while not self._next_block:
            request = pb.AllocateProducerIdsRequest(
                broker_id=self._broker_id, broker_epoch=self._epoch_source.broker_epoch
            )
            try:
                block = await self._controllers.allocate_producer_ids(request, ALLOCATE_TIMEOUT_MS)
            except KlammError as error:
                self._failures.failed("allocate", reason=str(error))
                await asyncio.sleep(RETRY_S)
            else:
                self._failures.succeeded("allocate")
                self._next_block = range(
                    block.first_producer_id, block.first_producer_id + block.count
                )
