"""What the members of a share group have seen of one partition, and what must hold for it.

Members judge only what is certain: they know when they have sent a request and got the response,
but not when the broker has handled it.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from broker.groups.share_records import SharePartitionStateValue
from broker.shares.deliveries import FINISHED_STATES, RecordState
from klamm.common.ids import NodeId
from tests.sim.brokers.applications import IN

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

LOCK_S = 1.0
DELIVERIES_MAX = 25
"""More than most records need. After that many, the group gives a record up."""

Term = tuple[int, str]
"""The leader epoch and the process of a leader."""


@dataclass(slots=True, eq=False)
class Delivery:
    """One delivery of a record."""

    member: str
    asked_s: float
    """When the member sent the request."""
    answered_s: float
    count: int
    """How often the record was delivered, by the response."""
    term: Term | None
    """None: it is not certain which leader has sent it."""
    locked_until_s: float
    """Until then, the record is certainly with the member."""


def term_of(world: "BrokersWorld", broker_id: NodeId, topic: str, index: int) -> Term | None:
    """The broker's term, if it leads the partition and knows that. Others may deliver what was
    accepted elsewhere: they learn of it when they store something."""
    broker = world.brokers[broker_id]
    images = [image.topics.named(topic) for image in (world.controllers.image, broker.image)]
    rows = [image.partitions[index] for image in images if image is not None]
    terms = {(row.leader, row.leader_epoch) for row in rows}
    if len(rows) < 2 or len(terms) > 1 or rows[0].leader != broker_id:
        return None
    replica = broker.replica(topic, index)
    if replica is None or replica.leader_epoch != rows[0].leader_epoch:
        return None  # The broker applies metadata in steps, and has not reached this partition.
    return None if broker.incarnation is None else (rows[0].leader_epoch, broker.incarnation)


class History:
    """What the members have seen of one partition."""

    def __init__(self, world: "BrokersWorld", index: int) -> None:
        self.accepting: set[int] = set()
        """The offsets that a member has accepted, whatever the response was."""
        self.rejecting: set[int] = set()
        """The same for those that a member has rejected."""
        self.rejected_s: dict[int, float] = {}
        """For each rejection that was confirmed, a time before it was sent."""
        self.values: dict[int, bytes] = {}
        """The records that were delivered."""
        self.given_up: set[int] = set()
        """Those that were delivered for the last time."""
        self._accepted_s: dict[int, float] = {}
        """When it was first confirmed that an offset is accepted or rejected."""
        self._world = world
        self._index = index
        self._deliveries: dict[int, list[Delivery]] = {}

    def delivered(self, offset: int, value: bytes | None, now: Delivery) -> None:
        """`value`: None if it was damaged, or compaction has removed it from its batch.

        Raises:
            AssertionError: It must not have been delivered.
        """
        name = f"record {offset} of partition {self._index}"
        if value is not None:
            assert self.values.setdefault(offset, value) == value, f"{name} is now {value!r}"
        assert 1 <= now.count <= DELIVERIES_MAX, f"{name} was delivered {now.count} times"
        if now.count == DELIVERIES_MAX:
            self.given_up.add(offset)
        before = self._deliveries.setdefault(offset, [])
        if now.term is not None:
            accepted_s = self._accepted_s.get(offset, now.asked_s)
            assert accepted_s >= now.asked_s, f"{name} was acknowledged, and came again"
            for last in before:
                if last.term == now.term and last.answered_s < now.asked_s:
                    assert last.count < now.count, (
                        f"{name} was delivered {last.count} times, and later {now.count} times"
                    )
                    assert last.locked_until_s <= now.answered_s, (
                        f"{name} is with {last.member}, and was delivered to {now.member}"
                    )
        before.append(now)

    def term(self, broker_id: NodeId) -> Term | None:
        return term_of(self._world, broker_id, IN, self._index)

    def accepted(self, offset: int) -> None:
        """It was confirmed that the offset is accepted."""
        self._accepted_s.setdefault(offset, self._world.loop.time())

    def rejected(self, offset: int) -> None:
        """It was confirmed that the offset is rejected."""
        self.accepted(offset)
        self.rejected_s[offset] = self._deliveries[offset][0].asked_s

    def check(self, stored: SharePartitionStateValue) -> None:
        """Compare the stored state with the records that were accepted.

        Raises:
            AssertionError: The group's coordinator does not know of an accepted record.
        """
        finished = {
            offset
            for batch in stored.state_batches
            if batch.delivery_state in (*FINISHED_STATES, RecordState.ARCHIVING)
            for offset in range(batch.first_offset, batch.last_offset + 1)
        }
        accepted = {offset for offset in self._accepted_s if offset >= stored.start_offset}
        lost = sorted(accepted - finished)
        assert not lost, f"it is not stored that {lost} of partition {self._index} are accepted"
