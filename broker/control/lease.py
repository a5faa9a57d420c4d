"""Decides when a partition leader may acknowledge `acks=1` writes. This module does no I/O.

A *lease* is the controller's promise not to move this broker's partition leaderships for a short
time.

- With a lease, the broker acknowledges a write immediately.
- With a controller session but no lease, it waits until all in-sync replicas have the record.
- Without a session, it also waits, and accepts writes only while all in-sync replicas are still
  fetching from it.

A lease also proves that the broker's state is current, which some responses to consumers require
(see `broker.replica.leader_proofs`). On a slow link, each lease has expired when it arrives. It
still proves that the broker led its partitions after it sent that heartbeat.

The broker requests a lease in its heartbeats, but only for a while after it has needed one. It
measures the lease from the moment it sent the heartbeat, so the lease expires on the broker before
it does on the controller (`controller/active/failure_detector.py`). The times come from the system
clock, so a lease expires even while the process is paused.
"""

from broker.moments import LONG_AGO, Moment
from klamm.common.ids import NEVER_MS, Offset
from klamm.rpc.liveness import LEASE_MS, LEASE_WANTED_MS, SESSION_GRACE_MS


class LeaderLease:
    """What a broker process knows about its standing with the controllers."""

    def __init__(self) -> None:
        self.is_fenced = True
        """Whether the last heartbeat response said that the broker is fenced."""
        self.applied_offset = Offset(0)
        """The end offset of the metadata that the broker has applied."""
        self._session_end_ms = 0
        self._wanted_until_ms = 0
        self._expiry_ms = 0
        self.confirmed_at = LONG_AGO
        """Every leadership that the broker had then, and still has, was held by nobody else."""
        self._latest_grant = Offset(0), 0, LONG_AGO
        """The latest lease: the offset that must be applied before it takes effect, its expiry
        time, and when it was requested."""

    def on_response(
        self,
        sent_ms: int,
        *,
        is_fenced: bool,
        lease_offset: Offset | None,
        sent_at: Moment = LONG_AGO,
    ) -> None:
        """The controller has responded to the heartbeat that was sent at `sent_ms` and `sent_at`.

        Args:
            lease_offset: The end of the controller's metadata log, or None if it grants no lease.
                Until the broker has applied that offset, it may not know that it has lost
                partitions.
        """
        self.is_fenced = is_fenced
        self._session_end_ms = NEVER_MS
        if lease_offset is not None:
            self._latest_grant = lease_offset, sent_ms + LEASE_MS, sent_at
            self.on_applied(self.applied_offset)

    def on_applied(self, offset: Offset) -> None:
        """Record that the broker's partitions have taken their roles from the metadata up to this
        end offset."""
        self.applied_offset = offset
        required_offset, end_ms, sent_at = self._latest_grant
        if offset >= required_offset:
            self._expiry_ms = end_ms
            self.confirmed_at = sent_at

    def on_controller_lost(self, now_ms: int) -> None:
        """Record that the heartbeats or pings have failed. The lease still holds until it
        expires."""
        self._session_end_ms = min(self._session_end_ms, now_ms + SESSION_GRACE_MS)

    def on_needed(self, now_ms: int) -> None:
        """A request needs a lease, for example a write with `acks=1`."""
        self._wanted_until_ms = now_ms + LEASE_WANTED_MS

    def is_wanted(self, now_ms: int) -> bool:
        """Whether the next heartbeat should ask for a lease."""
        return now_ms < self._wanted_until_ms

    def is_held(self, now_ms: int) -> bool:
        """Whether the broker may acknowledge `acks=1` without its followers."""
        return not self.is_fenced and now_ms < self._expiry_ms

    def is_in_session(self, now_ms: int) -> bool:
        """Whether the broker believes that it is unfenced and in contact with the active
        controller."""
        return not self.is_fenced and now_ms < self._session_end_ms
