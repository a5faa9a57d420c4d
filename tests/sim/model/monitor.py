"""Checks every step of a replica against the model, over all restarts."""

from collections.abc import Sequence

from controller.raft.effects import Effect
from controller.raft.events import DiskFull, Event
from controller.raft.state import RaftState
from tests.sim.model import conversion
from tests.sim.model.allowed import allowed
from tests.sim.model.messages import Messages
from tests.sim.model.restarts import restarted
from tests.sim.model.values import Replica, Saves


class NotAllowedError(AssertionError):
    """A transition that the model does not allow."""

    def __init__(self, who: int, wrong: str) -> None:
        super().__init__(f"not allowed: {who} {wrong}")
        self.place = ("the model", wrong.partition(" ")[0])
        """The kind of the error, by its verb. Used to find a smaller run with the same error."""


class Monitor:
    """Checks the steps of a node. If its disk is replaced, it is another replica."""

    def __init__(self, *, undoes: bool = False) -> None:
        """`undoes` tells whether a replica undoes a step for which the disk has no room. Otherwise
        it ends."""
        self.transitions = 0
        self._undo: tuple[RaftState | None, Replica, Messages] | None = None
        self._undoes = undoes
        self._state: RaftState | None = None
        self._now: Replica
        self._messages: Messages
        self._before: tuple[Replica, Saves]
        """The state before the last step, which a crash may have interrupted."""

    def started(self, state: RaftState) -> None:
        """The replica has started with this state from its disk."""
        now = conversion.replica(state, None, None)
        saved = Saves(now.epoch, now.vote)
        if self._state is not None and self._now.me == now.me:
            before, was = self._before
            self._raise_if(restarted(before, self._now, (was, self._messages.saved), now))
        self._state = state
        self._now = now
        self._messages = Messages(saved)
        self._before = now, saved
        self._messages.leader = now.leader

    def stepped(
        self, before: RaftState, event: Event, after: RaftState, effects: Sequence[Effect]
    ) -> None:
        """Check a step of the core."""
        if before is not self._state and isinstance(event, DiskFull):
            assert self._undo is not None
            self._state, self._now, self._messages = self._undo
        assert before is self._state, "a step that was not seen"
        self.transitions += 1
        was = self._now
        messages = self._messages
        if self._undoes:
            self._undo = before, was, messages.copy()
        cause = conversion.cause(event, before)
        now = was if after is before else conversion.replica(after, was, before)
        actions = conversion.actions(effects) if effects else []
        self._before = was, messages.saved
        self._state = after
        self._now = now
        messages.add_received(was, cause, now)
        self._raise_if(allowed(was, messages, cause, now, actions))
        messages.add_sent(cause, actions)

    def finished(self) -> None:
        """All effects of the last step have been carried out."""
        self._before = self._now, self._messages.saved

    def copy(self) -> "Monitor":
        """A copy, to try another continuation."""
        other = Monitor()
        other.transitions = self.transitions
        other._state = self._state
        other._now = self._now
        other._before = self._before
        other._messages = self._messages.copy()
        return other

    def goes_on(self, state: RaftState) -> None:
        """Replace the state by an equal one that differs only in times."""
        self._state = state

    def _raise_if(self, wrong: str | None) -> None:
        if wrong is not None:
            raise NotAllowedError(self._now.me.id, wrong)
