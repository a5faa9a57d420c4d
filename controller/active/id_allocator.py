"""Chooses the first producer id after each election; see `controller.plan.producer_ids`."""

from random import Random

from controller.plan import producer_ids
from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.clock import Clock
from klamm.common.ids import NodeId, Offset


class ProducerIdAllocator:
    def __init__(self, clock: Clock, rng: Random) -> None:
        self._clock = clock
        self._rng = rng
        self._first_id: int | None = None
        """The lowest id to allocate, or None until the first request after an election."""

    def on_elected(self) -> None:
        self._first_id = None

    def allocate(
        self, view: View, broker_id: NodeId, broker_epoch: Offset
    ) -> Decision[producer_ids.Block]:
        """Allocate a block of producer ids. See `producer_ids.allocate`."""
        if self._first_id is None:
            self._first_id = producer_ids.first_id_after_election(
                view.image.next_producer_id, self._clock.wall_ms(), self._rng.randrange
            )
        return producer_ids.allocate(view, broker_id, broker_epoch, self._first_id)
