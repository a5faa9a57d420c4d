"""Compares each step of each node's driver with the model of Raft (tests/sim/model)."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from controller.quorum import driver
from controller.quorum.driver import QuorumDriver
from controller.quorum.quorum import Quorum
from controller.raft.effects import Effects
from controller.raft.events import Event, Moment
from controller.raft.state import RaftState
from controller.raft.voters import ReplicaKey
from tests.sim.model.monitor import Monitor
from tests.sim.planting import patched


class ModelCheck:
    """Has a monitor for each replica, which is a node with a certain disk."""

    def __init__(self) -> None:
        self._monitors: dict[ReplicaKey, Monitor] = {}

    @property
    def transitions(self) -> int:
        return sum(monitor.transitions for monitor in self._monitors.values())

    def started(self, quorum: Quorum) -> None:
        """Tell the monitor that a process has started from what is on its disk."""
        state = quorum._driver.state
        self.monitor(state).started(state)

    def monitor(self, state: RaftState) -> Monitor:
        """The monitor of the replica that has this state."""
        return self._monitors.setdefault(state.config.key, Monitor(undoes=True))


@contextmanager
def with_model_check(model_check: Callable[[], ModelCheck]) -> Iterator[None]:
    """Patch the driver so that the model checks each step."""
    honest = vars(driver)["step"]
    honest_stepped = QuorumDriver._after_step

    def step(before: RaftState, event: Event, moment: Moment) -> tuple[RaftState, Effects]:
        after, effects = honest(before, event, moment)
        model_check().monitor(before).stepped(before, event, after, effects)
        return after, effects

    def stepped(self: QuorumDriver, before: RaftState, after: RaftState) -> None:
        honest_stepped(self, before, after)
        model_check().monitor(self.state).finished()

    with patched([(driver, "step", step), (QuorumDriver, "_after_step", stepped)]):
        yield
