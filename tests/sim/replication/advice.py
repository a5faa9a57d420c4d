"""Checks what the operator is told about a partition without a leader against the whole world."""

import re
from typing import TYPE_CHECKING

from controller.plan.election import Outcome
from klamm.common.ids import NO_NODE
from tests.sim.promise import BrokenPromiseError, Promise

if TYPE_CHECKING:
    from tests.sim.replication.world import Metadata, World

_START = re.compile(r"Start brokers? ([^.]*)")


def check(world: "World") -> None:
    """Check the reason of a partition that has no leader, between two events.

    Raises:
        BrokenPromiseError: The reason promises an election that does not come, tells the operator
            to start an active broker, omits one that has to be started, or waits for a report that
            no broker is going to send.
    """
    election = world.metadata.election
    reason = world.metadata.offline_reason
    to_start = set(map(int, re.findall(r"\d+", "".join(_START.findall(reason)))))
    idle = {
        node
        for node, process in world.running.items()
        if not process.has_log_failed and not world.has_report(node)
    }
    will_act = to_start | (world.active.keys() - idle)
    if (
        election.leader != NO_NODE
        or not to_start.isdisjoint(world.active)
        or not will_act.issuperset(election.waits_for)
    ):
        raise BrokenPromiseError(Promise.ADVICE, reason)


def check_wait_was_worth_it(world: "World", before: "Metadata") -> None:
    """Check a leader that the controllers have just elected by themselves.

    Raises:
        BrokenPromiseError: They had waited for the longest log, which is still as it was reported,
            and have elected a log that has only a part of it.
    """
    leader = world.partition.leader
    if before.election.outcome is not Outcome.WAITS_FOR_LONGEST_LOG or leader not in world.running:
        return
    elected = world.disks[leader].log or ()
    for end in before.partition.recovery.ends:
        log = world.disks[end.replica].log or ()
        is_intact = len(log) == end.offset and end.replica not in world.spared.harmed
        has_more = len(log) > len(elected) and log[: len(elected)] == elected
        if end.replica in before.election.waits_for and is_intact and has_more:
            details = f"broker {leader} leads, but the reason was: {before.offline_reason}"
            raise BrokenPromiseError(Promise.ADVICE, details)
