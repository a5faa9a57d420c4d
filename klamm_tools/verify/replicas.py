"""Decides whether the in-sync replicas of a partition hold the same, undamaged records.

Any in-sync replica may be elected next, so each must have what the leader has. A bad copy alone
does not fail the check, because the cluster may be about to remove it from the ISR and repair it.
It fails the check if it is still in the ISR when the recovery timeout ends, and the last two reads
both found it bad.
"""

import hashlib
from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import StrEnum

from klamm.storage.record_batch import BatchHeader, iter_batches
from klamm.storage.records import CorruptBatchError


class ReplicaState(StrEnum):
    INTACT = "intact"
    """It was read up to the marker, has valid checksums, and equals the leader's log."""
    DAMAGED = "damaged"
    DIFFERENT = "different"
    UNREAD = "unread"
    """No read of its copy has succeeded, and the broker is not known to be down or out of sync."""
    OUT_OF_SYNC = "out_of_sync"
    DOWN = "down"


class ReplicaFault(StrEnum):
    """Something that is reported even if the replica is intact in the end."""

    DAMAGED = "damaged"
    DIFFERENT = "different"
    REFUSED = "refused"
    """An in-sync broker would not serve its copy. That is all a client sees if its read has made a
    Klamm broker notice damage. It also happens if the broker has lost its controller session."""


FAULT_BY_BAD_STATE = {
    ReplicaState.DAMAGED: ReplicaFault.DAMAGED,
    ReplicaState.DIFFERENT: ReplicaFault.DIFFERENT,
}

EXEMPT_STATES = frozenset({ReplicaState.OUT_OF_SYNC, ReplicaState.DOWN})
"""The states of replicas that need not be read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Replica:
    """What is known about one broker's copy of a partition."""

    broker_id: int
    state: ReplicaState = ReplicaState.UNREAD
    """The latest state."""
    fault: ReplicaFault | None = None
    is_still_bad: bool = False
    """Whether the last two reads both found it bad, and it has stayed in the ISR."""
    violates: bool = False
    """Whether it was still bad when the recovery timeout ended."""

    @property
    def is_settled(self) -> bool:
        return self.state is ReplicaState.INTACT or self.state in EXEMPT_STATES


class Replicas:
    """Follows the replicas of one partition through the attempts to read them."""

    def __init__(self) -> None:
        self._by_id: dict[int, Replica] = {}
        self._assigned: Collection[int] = ()

    @property
    def all(self) -> tuple[Replica, ...]:
        return tuple(self._get(broker_id) for broker_id in sorted({*self._assigned, *self._by_id}))

    @property
    def unsettled_ids(self) -> list[int]:
        """The brokers whose copies still have to be read."""
        return [replica.broker_id for replica in self.all if not replica.is_settled]

    def on_assigned(self, broker_ids: Collection[int]) -> None:
        """Record which brokers have a copy, so that they are reported even if no read begins."""
        self._assigned = broker_ids

    def on_metadata(
        self, *, assigned: Collection[int], isr: Collection[int], live: Collection[int]
    ) -> None:
        """Record where the partition's replicas are now. All arguments are broker ids."""
        for broker_id in {*assigned, *self._by_id}:
            replica = self._get(broker_id)
            if replica.state is ReplicaState.INTACT:
                continue
            if broker_id not in live:
                self._set(replica, ReplicaState.DOWN)
            elif broker_id not in isr:
                self._set(replica, ReplicaState.OUT_OF_SYNC)
            elif replica.state in EXEMPT_STATES or broker_id not in self._by_id:
                self._set(replica, ReplicaState.UNREAD)

    def on_read(self, broker_id: int, state: ReplicaState) -> None:
        """Record the result of reading a replica that the latest metadata showed in the ISR."""
        replica = self._get(broker_id)
        fault = FAULT_BY_BAD_STATE.get(state, replica.fault)
        is_still_bad = state in FAULT_BY_BAD_STATE and replica.state in FAULT_BY_BAD_STATE
        self._by_id[broker_id] = replace(
            replica, state=state, fault=fault, is_still_bad=is_still_bad
        )

    def on_fault(self, broker_id: int, fault: ReplicaFault) -> None:
        """Record a fault for the report, unless the replica has one. It decides nothing."""
        replica = self._get(broker_id)
        self._by_id[broker_id] = replace(replica, fault=replica.fault or fault)

    def on_leader_lost(self) -> None:
        """Forget the reads so far. The next leader's log may differ, and so may its ISR."""
        for replica in self.all:
            if replica.state not in EXEMPT_STATES:
                self._set(replica, ReplicaState.UNREAD)

    def on_timeout(self) -> None:
        """Record that the cluster has had the whole recovery timeout to repair its bad copies."""
        for replica in self.all:
            self._by_id[replica.broker_id] = replace(replica, violates=replica.is_still_bad)

    def _get(self, broker_id: int) -> Replica:
        return self._by_id.get(broker_id, Replica(broker_id=broker_id))

    def _set(self, replica: Replica, state: ReplicaState) -> None:
        self._by_id[replica.broker_id] = replace(replica, state=state, is_still_bad=False)


class Digest:
    """A hash of a replica's batches, from the start of the log up to the marker.

    Followers store the leader's batches unchanged, so equal logs have equal bytes. That includes
    the offsets and leader epochs, which a batch's own checksum does not cover. A difference does
    not say which copy is wrong, so each copy's offsets and epochs are also checked on their own.
    """

    def __init__(self, offsets: range) -> None:
        """`offsets` ends with the marker's offset."""
        self.offsets = offsets
        self.next_offset = offsets.start
        """Where to continue reading."""
        self._hash = hashlib.sha256()
        self._last: BatchHeader | None = None

    @property
    def is_complete(self) -> bool:
        return self.next_offset >= self.offsets.stop

    @property
    def value(self) -> bytes:
        return self._hash.digest()

    def add(self, batches: bytes | memoryview) -> None:
        """Add the batches of a response. Replicas may split a log into responses differently.

        Raises:
            CorruptBatchError: The offsets have a gap or an overlap, or the leader epoch decreases.
        """
        for header, batch in iter_batches(batches):
            if self.is_complete:
                return
            self._check_order(header)
            self._hash.update(batch)
            self._last = header
            self.next_offset = header.next_offset

    def _check_order(self, header: BatchHeader) -> None:
        """The topic is not compacted, so a healthy log has no gaps."""
        if self._last is None:
            # After DeleteRecords, the log may start in the middle of a batch.
            is_in_order = header.base_offset <= self.next_offset < header.next_offset
        else:
            is_adjacent = header.base_offset == self.next_offset
            is_in_order = is_adjacent and header.leader_epoch >= self._last.leader_epoch
        if not is_in_order:
            raise CorruptBatchError(f"wrong offset or leader epoch at offset {self.next_offset}")
