"""Planted bugs in how failures are noticed. Klamm has had most of them."""

from collections.abc import Callable, Iterator
from typing import Any

from broker.control.lease import LeaderLease
from broker.replica import leader
from broker.replica.partition import Partition
from broker.wiring import Broker
from controller.active import failure_detector, metadata_progress
from controller.active.failure_detector import FailureDetector, Pings
from controller.active.metadata_progress import MetadataProgress
from klamm.common.clock import RunningClock
from klamm.common.ids import Offset
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import BrokerImage, MetadataImage
from tests.sim.brokers.quorum import SimController
from tests.sim.planting import Mutant, Patch

ALARMS = "false alarms"
MACHINES = "lost machines"
LEASES = "leases"
FALTERS = "falters"
CLONES = "clones"
STUCK = "stuck metadata"

_on_elected = FailureDetector.on_elected
_on_heartbeat = FailureDetector.on_heartbeat
_on_pings_began = FailureDetector.on_pings_began
_on_pings_ended = FailureDetector.on_pings_ended
_lost_at_ms = FailureDetector.lost_at_ms
_append_as_leader = Partition.append_as_leader
_on_response = LeaderLease.on_response
_new_session = Broker._new_session
_publish_in_steps = Broker._publish_in_steps
_on_progress = MetadataProgress.on_heartbeat


def _patch(owner: object, name: str, value: object) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


def _closed_means_dead(
    self: FailureDetector, broker: BrokerImage, brokers: Any, now_ms: int
) -> None:
    _on_pings_ended(self, broker, brokers, now_ms)
    self._track(broker).died_ms = now_ms


def _refused_means_dead(self: FailureDetector, broker: BrokerImage, now_ms: int) -> None:
    self._track(broker).died_ms = now_ms


def _after_a_short_grace(self: FailureDetector, broker: BrokerImage) -> int:
    process = self._find(broker)
    if process.pings is Pings.ENDED:
        return min(_lost_at_ms(self, broker), process.pings_ended_ms + 50)
    return _lost_at_ms(self, broker)


def _forgetting_pings(self: FailureDetector, now_ms: int) -> None:
    _on_elected(self, now_ms)
    for process in self._processes.values():
        if process.pings is Pings.ENDED:
            process.pings = Pings.ABSENT


def _heartbeat_forgets_pings(self: FailureDetector, broker: BrokerImage, now_ms: int) -> None:
    _on_heartbeat(self, broker, now_ms)
    process = self._find(broker)
    if process.pings is Pings.ENDED:
        process.pings = Pings.ABSENT


def _without_pings(self: FailureDetector, broker: BrokerImage) -> int:
    last_ms = max(self._find(broker).heartbeat_ms or 0, self._elected_ms or 0)
    return min(_lost_at_ms(self, broker), last_ms + 850)


def _only_own_leases(self: FailureDetector, process: Any) -> int:
    return process.lease_end_ms or 0


def _as_acks_all(self: Partition, batch: memoryview, requires_min_isr: bool, *more: Any) -> Any:
    return _append_as_leader(self, batch, not self._context.session.in_session, *more)


def _whatever_is_applied(self: LeaderLease, sent_ms: int, **response: Any) -> None:
    if response["lease_offset"] is not None:
        response["lease_offset"] = Offset(0)
    _on_response(self, sent_ms, **response)


def _reporting_first(self: Broker, delta: MetadataDelta, image: MetadataImage) -> Iterator[None]:
    self.session.on_applied(image.provenance.offset)
    yield from _publish_in_steps(self, delta, image)


def _with_fixed(**fixed: Any) -> Callable[..., None]:
    """Return a `MetadataProgress.on_heartbeat` that replaces these arguments."""
    return lambda self, broker, **report: _on_progress(self, broker, **(report | fixed))


MUTANTS = (
    Mutant(
        "reset counts as death",
        "a broker is fenced within its lease if the controller sees its connections end",
        _patch(FailureDetector, "on_pings_ended", _closed_means_dead),
        LEASES,
    ),
    Mutant(
        "fenced while it reconnects",
        "a broker is fenced 50 ms after its connection was reset",
        _patch(FailureDetector, "lost_at_ms", _after_a_short_grace),
        ALARMS,
    ),
    Mutant(
        "new controller knows no pings",
        "a broker that is lost with the active controller is fenced after the session timeout",
        _patch(FailureDetector, "on_elected", _forgetting_pings),
        MACHINES,
    ),
    Mutant(
        "firewall counts as death",
        "a port that refuses connections is proof, although it has never accepted one",
        _patch(FailureDetector, "on_port_refused", _refused_means_dead),
        ALARMS,
    ),
    Mutant(
        "busy broker is fenced",
        "a broker without heartbeats is fenced, although it responds to pings",
        _patch(FailureDetector, "lost_at_ms", _without_pings),
        ALARMS,
    ),
    Mutant(
        "one blip fences all",
        "a controller that loses all brokers together blames the brokers",
        _patch(
            FailureDetector,
            "on_pings_ended",
            lambda self, broker, _brokers, now_ms: _on_pings_ended(self, broker, {}, now_ms),
        ),
        ALARMS,
    ),
    Mutant(
        "heartbeat forgets the end of the pings",
        "a machine that falters, and is lost before its pings are back, gets the session timeout",
        _patch(FailureDetector, "on_heartbeat", _heartbeat_forgets_pings),
        FALTERS,
    ),
    Mutant(
        "earlier end of pings excuses a lost broker",
        "pings that end seconds apart count as a fault of the controller's own network",
        _patch(failure_detector, "PINGS_TOGETHER_MS", 60_000),
        FALTERS,
    ),
    Mutant(
        "excuse outlasts the cut",
        "a broker that was cut off with most others stays excused when those have returned",
        _patch(
            FailureDetector,
            "on_pings_began",
            lambda self, broker, _brokers, now_ms: _on_pings_began(self, broker, {}, now_ms),
        ),
        FALTERS,
    ),
    Mutant(
        "own pause counts against others",
        "a node that resumes finds its brokers silent and its followers behind",
        _patch(RunningClock, "monotonic_ms", lambda self: self.system_clock.monotonic_ms()),
        ALARMS,
    ),
    Mutant(
        "acks=1 needs min.insync.replicas",
        "a leader without controllers refuses acks=1 with NOT_ENOUGH_REPLICAS",
        _patch(Partition, "append_as_leader", _as_acks_all),
        LEASES,
    ),
    Mutant(
        "acks=1 waits for the high watermark",
        "without a lease, acks=1 hangs while the ISR is smaller than min.insync.replicas",
        _patch(leader, "copied_offset", lambda state: state.high_watermark),
        LEASES,
    ),
    Mutant(
        "acks=1 without a lease",
        "a leader acknowledges alone until it notices that it has lost the controllers",
        _patch(LeaderLease, "is_held", LeaderLease.is_in_session),
        LEASES,
    ),
    Mutant(
        "lease outlasts a pause",
        "a broker does not count its own pause against its lease",
        _patch(Broker, "_new_session", lambda self, _clock: _new_session(self, self._clock)),
        LEASES,
    ),
    Mutant(
        "lease with outdated metadata",
        "a broker uses a lease before it has read that it has lost a partition",
        _patch(LeaderLease, "on_response", _whatever_is_applied),
        LEASES,
    ),
    Mutant(
        "lease before roles",
        "a broker reports metadata as applied, and so starts a lease, before it changes roles",
        _patch(Broker, "_publish_in_steps", _reporting_first),
        "records",
    ),
    Mutant(
        "deposed controller grants leases",
        "a controller grants a lease without asking a majority whether it still leads",
        _patch(SimController, "confirms_leadership", lambda self: True),
        LEASES,
    ),
    Mutant(
        "leases of the former controller are ignored",
        "a new active controller waits only for the leases that it has granted itself",
        _patch(FailureDetector, "_replaceable_at_ms", _only_own_leases),
        LEASES,
    ),
    Mutant(
        "planned elections ignore leases",
        "an operator's election takes a partition from a leader that has a lease",
        _patch(FailureDetector, "end_leases", lambda self, leaders, now_ms: 0),
        LEASES,
    ),
    Mutant(
        "same directory proves death",
        "a copy of a broker's directory takes the registration from the running original",
        _patch(failure_detector, "_is_responding", lambda process, now_ms: False),
        CLONES,
    ),
    Mutant(
        "only open pings stop a clone",
        "a copy of a broker's directory registers while the original reopens its ping connection",
        _patch(
            failure_detector, "_is_responding", lambda process, _: process.pings is Pings.CONNECTED
        ),
        CLONES,
    ),
    Mutant(
        "clone reaches a new controller first",
        "a restarted controller registers a copy before the original has had time to reconnect",
        _patch(failure_detector, "FIRST_CONTACT_MS", 0),
        CLONES,
    ),
    Mutant(
        "stuck metadata goes unnoticed",
        "a broker that sends heartbeats counts as healthy, however far its metadata is behind",
        _patch(metadata_progress, "STUCK_MS", 60_000),
        STUCK,
    ),
    Mutant(
        "idle broker counts as stuck",
        "a broker is reported for making no progress, although there is nothing to apply",
        _patch(MetadataProgress, "on_heartbeat", _with_fixed(committed_offset=-1)),
        STUCK,
    ),
    Mutant(
        "slow broker counts as stuck",
        "a broker is reported for staying behind, although it keeps applying records",
        _patch(MetadataProgress, "on_heartbeat", _with_fixed(applied_offset=-1)),
        STUCK,
    ),
    Mutant(
        "blocked broker counts as stuck",
        "the time in which a broker was too busy to send heartbeats counts as a stall",
        _patch(metadata_progress, "HEARTBEAT_GAP_MS_MAX", 60_000),
        STUCK,
    ),
)
