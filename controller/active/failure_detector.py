"""Decides which brokers are lost, and which may hold a lease. Pure: time is an argument.

    what the controller has seen of a broker                        it is lost
    its connections have ended, and its port refuses connections    at once
    its pings have stopped, and so have its heartbeats              after SILENCE_MS
    the same, but of most brokers together                          after the session timeout
    anything else                                                   after the session timeout

A broker with a lease acknowledges `acks=1` without its followers (`broker/control/lease.py`). So it
is not lost, and keeps its partitions, until its lease has ended. A new active controller assumes
that the former one has granted a lease to each broker just before the election.

Standbys are told of pings and ports, too, so that they know who is lost when they are elected.
Times are those of a `RunningClock`, so no broker is blamed for a pause of the controller.

Why this is safe: docs/decisions/042-one-failure-detector.md.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from klamm.common.ids import NodeId, Offset
from klamm.common.metadata.image import BrokerImage
from klamm.common.rpc.liveness import LEASE_MS

SILENCE_MS = 850
"""A broker whose pings have stopped is lost this long after its last heartbeat. That leaves time
for the next heartbeat to be retransmitted twice by TCP."""

RECONNECT_MS = 250
"""The least time from the end of a broker's pings until it is lost. A healthy broker reconnects
meanwhile; and if the controller itself is cut off, the pings of the other brokers end, too."""

COPY_MS = 100
"""The time after the end of a lease in which followers copy what their leader has acknowledged."""

NEVER_MS = 1 << 62

Brokers = Mapping[NodeId, BrokerImage]
"""The registered brokers, as in the metadata image."""


@dataclass(slots=True)
class _Broker:
    """What the controller has seen of one process of a broker."""

    epoch: Offset
    heartbeat_ms: int = -NEVER_MS
    ping_connections: int = 0
    was_pinged: bool = False
    pings_ended_ms: int = NEVER_MS
    """When its last connection with pings was closed; NEVER_MS if that says nothing about it."""
    has_port_accepted: bool = False
    is_dead: bool = False
    lease_end_ms: int = -NEVER_MS
    no_lease_until_ms: int = -NEVER_MS


class FailureDetector:
    """One for each controller. Each process of a broker, with its broker epoch, is judged anew."""

    def __init__(self, session_timeout_ms: int) -> None:
        self._session_timeout_ms = session_timeout_ms
        self._elected_ms = -NEVER_MS
        self._brokers: dict[NodeId, _Broker] = {}

    def on_elected(self, now_ms: int) -> None:
        """This controller has become the active one."""
        self._elected_ms = now_ms

    def on_heartbeat(self, broker: BrokerImage, now_ms: int, *, is_pinged: bool) -> None:
        """A heartbeat has arrived. It says whether the broker has a connection with pings."""
        seen = self._seen(broker)
        seen.heartbeat_ms, seen.is_dead = now_ms, False
        if not is_pinged:
            seen.pings_ended_ms = NEVER_MS

    def on_pings_began(self, broker: BrokerImage) -> None:
        """The broker has opened a connection that is closed if it does not respond to pings."""
        seen = self._seen(broker)
        seen.ping_connections += 1
        seen.was_pinged, seen.pings_ended_ms, seen.is_dead = True, NEVER_MS, False

    def on_pings_ended(self, broker: BrokerImage, brokers: Brokers, now_ms: int) -> None:
        """A connection with pings was closed. If most brokers are without one now, the fault is
        more likely the controller's own, and it counts against none of them."""
        seen = self._seen(broker)
        seen.ping_connections -= 1
        if not seen.ping_connections:
            seen.pings_ended_ms = now_ms
        unfenced = (self._find(other) for other in brokers.values() if not other.fenced)
        pinged = [other for other in unfenced if other.was_pinged and not other.is_dead]
        silent = [other for other in pinged if not other.ping_connections]
        if 2 * len(silent) > len(pinged):
            for other in silent:
                other.pings_ended_ms = NEVER_MS

    def on_port_accepted(self, broker: BrokerImage) -> None:
        """The broker's Kafka port has accepted a connection from this controller."""
        self._seen(broker).has_port_accepted = True

    def on_port_refused(self, broker: BrokerImage) -> None:
        """The broker's Kafka port has refused a connection, after all of the broker's connections
        had ended. If the port has never accepted one, a firewall may be the reason."""
        seen = self._seen(broker)
        seen.is_dead = seen.has_port_accepted

    def lost(self, brokers: Brokers, now_ms: int) -> tuple[NodeId, ...]:
        """The ids of the brokers that are lost and not fenced yet, in ascending order."""
        unfenced = (broker for broker in brokers.values() if not broker.fenced)
        return tuple(sorted(it.broker_id for it in unfenced if self.lost_at_ms(it) <= now_ms))

    def lost_at_ms(self, broker: BrokerImage) -> int:
        """When the broker counts as lost, if nothing more is heard of it."""
        seen = self._find(broker)
        if seen.is_dead:
            return -NEVER_MS
        timeout_ms = max(seen.heartbeat_ms, self._elected_ms) + self._session_timeout_ms
        silent_ms = max(seen.heartbeat_ms + SILENCE_MS, seen.pings_ended_ms + RECONNECT_MS)
        return max(min(timeout_ms, silent_ms), self._replaceable_at_ms(seen))

    def is_disconnected(self, broker: BrokerImage) -> bool:
        """Whether the broker's process has ended or its pings have stopped. Any other broker that
        is lost has only sent no heartbeats."""
        seen = self._find(broker)
        return seen.is_dead or (seen.was_pinged and not seen.ping_connections)

    def grant_lease(self, broker: BrokerImage, now_ms: int) -> bool:
        """Grant a lease unless the broker is inactive or is about to lose a partition, and
        return whether it was granted. Since the broker has asked for it, a majority of the voters
        must have confirmed that this controller leads."""
        seen = self._seen(broker)
        if not broker.active or now_ms < seen.no_lease_until_ms:
            return False
        seen.lease_end_ms = now_ms + LEASE_MS
        return True

    def end_leases(self, leaders: Iterable[BrokerImage], now_ms: int) -> int:
        """Stop renewing the leases of brokers that are to lose partitions. Returns in how many
        milliseconds other brokers may be elected; 0 if at once."""
        seen = [self._seen(leader) for leader in leaders]
        wait_ms = max([0, *(self._replaceable_at_ms(leader) - now_ms for leader in seen)])
        for leader in seen if wait_ms else ():
            leader.no_lease_until_ms = now_ms + wait_ms + LEASE_MS
        return wait_ms

    def _replaceable_at_ms(self, seen: _Broker) -> int:
        if seen.is_dead:
            return -NEVER_MS
        return max(seen.lease_end_ms, self._elected_ms + LEASE_MS) + COPY_MS

    def _find(self, broker: BrokerImage) -> _Broker:
        seen = self._brokers.get(broker.broker_id)
        return seen if seen and seen.epoch == broker.broker_epoch else _Broker(broker.broker_epoch)

    def _seen(self, broker: BrokerImage) -> _Broker:
        """As `_find`, and keep the result, unless a later process of the broker is known."""
        seen = self._find(broker)
        if seen.epoch >= self._brokers.get(broker.broker_id, seen).epoch:
            self._brokers[broker.broker_id] = seen
        return seen
