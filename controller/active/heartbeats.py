"""The broker state transitions that a heartbeat can trigger (KIP-631). Does no I/O.

FENCED ──UNFENCE──▶ ACTIVE ──BEGIN_SHUTDOWN──▶ CONTROLLED SHUTDOWN ──CONTINUE_SHUTDOWN──▶ stops
  │ ▲                 │                               │
  │ └──────FENCE──────┴───────────────────────────────┘
  └──SHUT_DOWN_FENCED──▶ stops
"""

from enum import Enum, auto

from klamm.metadata.image import BrokerImage


class Transition(Enum):
    STAY = auto()
    UNFENCE = auto()
    FENCE = auto()
    SHUT_DOWN_FENCED = auto()
    """Fence the broker if necessary. It may stop once it has left every ISR."""
    BEGIN_SHUTDOWN = auto()
    """Move the broker's partitions to other leaders while it is still serving."""
    CONTINUE_SHUTDOWN = auto()
    """The broker may stop once it has left every ISR and all active brokers have seen that."""


def transition(
    broker: BrokerImage, *, want_fence: bool, want_shut_down: bool, may_unfence: bool
) -> Transition:
    """Return the state transition that a heartbeat from `broker` calls for.

    Args:
        want_fence, want_shut_down: The fields of the heartbeat.
        may_unfence: Whether the broker has caught up, and the failure detector does not object.
    """
    if want_shut_down:
        if broker.fenced or want_fence:
            return Transition.SHUT_DOWN_FENCED
        if broker.in_controlled_shutdown:
            return Transition.CONTINUE_SHUTDOWN
        return Transition.BEGIN_SHUTDOWN
    if want_fence:
        return Transition.STAY if broker.fenced else Transition.FENCE
    return Transition.UNFENCE if broker.fenced and may_unfence else Transition.STAY
