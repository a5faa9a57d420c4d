"""Computes a consumer group's target assignment, in a thread if that takes long.

An assignor divides each set of topics that have the same subscribers among those subscribers. When
all members subscribe to the same topics, there is only one such set. But a dozen different regular
expressions can split 10,000 topics into thousands of sets, and then an assignment takes seconds.

The members keep their previous targets while the thread works. A later heartbeat finds the result,
and uses it only if nothing that it depends on has changed.
"""

import asyncio
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from broker.groups.assignors import ASSIGNORS, NO_PARTITIONS, Partitions, Subscriber

INLINE_STEPS_MAX = 50_000
"""An assignment that may take more steps is computed in the thread. A step takes some 3 µs."""

Targets = dict[str, Partitions]
"""The partitions that each member should have, by member id."""

_thread = ThreadPoolExecutor(1, thread_name_prefix="assignments")
"""Producers' batches do not wait for this thread, as they would for `records_thread`."""


class Subscription(NamedTuple):
    names: tuple[str, ...]
    pattern: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignmentInputs:
    """A copy of everything that a target assignment depends on."""

    assignor: str
    subscribers: Mapping[Subscription, Mapping[str, str | None]]
    """For each different subscription, the ids of its members, with their instance ids."""
    matches: Mapping[str, frozenset[str]]
    """The names of the topics that each pattern matches."""
    topic_ids: Mapping[str, UUID]
    """The subscribed topics that exist, by name."""
    partition_counts: Mapping[UUID, int]
    previous: Targets

    @property
    def steps(self) -> int:
        """Return an upper bound for the work of `compute`, excluding the work per partition."""
        names = sum(
            len(names) + len(self.matches.get(pattern or "", ()))
            for names, pattern in self.subscribers
        )
        members = sum(map(len, self.subscribers.values()))
        topic_sets = min(2 ** len(self.subscribers) - 1, len(self.topic_ids))
        return names + topic_sets * members

    def compute(self) -> Targets:
        """Run the assignor."""
        members = {}
        for (names, pattern), instance_ids in self.subscribers.items():
            topic_names = self.matches.get(pattern or "", frozenset()).union(names)
            topics = frozenset(filter(None, map(self.topic_ids.get, topic_names)))
            for member_id, instance_id in instance_ids.items():
                owned = self.previous.get(member_id, NO_PARTITIONS)
                members[member_id] = Subscriber(topics, owned, instance_id)
        return ASSIGNORS[self.assignor](members, self.partition_counts)


class TargetAssignments:
    """The assignments of one group. Call `compute_pending` whenever `needs_computation` is true."""

    def __init__(self) -> None:
        self._pending_inputs: AssignmentInputs | None = None
        self._computed: tuple[AssignmentInputs, Targets] | None = None
        self._is_computing = False

    def get(self, inputs: AssignmentInputs) -> Targets | None:
        """Return the assignment for these inputs, or None if the thread has to compute it first."""
        computed = self._computed
        self._computed = None
        self._pending_inputs = None
        if computed is not None and computed[0] == inputs:
            return computed[1]
        if inputs.steps <= INLINE_STEPS_MAX:
            return inputs.compute()
        self._pending_inputs = inputs
        return None

    @property
    def needs_computation(self) -> bool:
        """Whether the group needs an assignment from the thread, and none is being computed."""
        return self._pending_inputs is not None and not self._is_computing

    async def compute_pending(self) -> None:
        """Compute the assignment that `get` could not return, for a later call of `get`."""
        inputs = self._pending_inputs
        if inputs is None or self._is_computing:
            return
        self._is_computing = True
        try:
            targets = await asyncio.get_running_loop().run_in_executor(_thread, inputs.compute)
        finally:
            self._is_computing = False
        self._computed = (inputs, targets)
        self._pending_inputs = None
