"""Planted bugs in the rules of replication. Klamm or Kafka has had most of them."""

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, NamedTuple

from broker.replica import leader, loss_verdict
from broker.replica.loss_verdict import Evidence, LossVerdict
from controller.plan import (
    brokers,
    election,
    isr,
    losses,
    offline_reasons,
    partition_leaders,
    unclean_recovery,
)
from controller.plan.partition_leaders import Update
from controller.plan.unclean_recovery import UNKNOWN_LENGTH, Brokers
from controller.plan.view import View
from klamm.common.ids import NO_NODE, NodeId, Offset
from klamm.metadata.image import PartitionImage
from tests.sim.planting import Mutant
from tests.sim.promise import Promise
from tests.sim.replication import broker
from tests.sim.replication.broker import Disk, Process
from tests.sim.replication.histories import ONE, THREE, TWO
from tests.sim.replication.world import BROKERS, Settings

_advanced = leader._maybe_advance_high_watermark
_on_appended = leader.on_appended
_judge = loss_verdict.judge
_check_members = isr._check_members
_resign = leader.resign
_elect = election.elect
_truncate = broker.truncate
_is_end_needed = loss_verdict.is_end_needed


class Planted(NamedTuple):
    """A bug, and where the search finds it."""

    mutant: Mutant
    promise: Promise
    settings: Settings
    start: str
    """A key of `histories.PREPARED`."""
    depth: int
    first_events: str = ""
    """Events after the prepared state that save the test some of the whole search's depth."""


def _resign_and_stop_waiting(state: leader.LeaderState, *arguments: Any) -> leader.Step:
    state, effects = _resign(state, *arguments)
    if not effects:
        return state, ()
    return replace(state, followers=()), effects


def _all_counts_as_flushed(state: leader.LeaderState, end: Offset, *more: Any) -> leader.Step:
    return _on_appended(replace(state, flushed_offset=end), end, *more)


def _trusting_all(evidence: Evidence) -> LossVerdict:
    return _judge(evidence._replace(has_flushed_first=True))


def _trusting_none(evidence: Evidence) -> LossVerdict:
    return _judge(evidence._replace(has_flushed_first=False))


def _mutant(name: str, description: str, owner: Any, attribute: str, value: Any) -> Mutant:
    return Mutant(name, description, lambda: [(owner, attribute, value)])


def _as_if_fenced(partition: PartitionImage, *, is_active: bool, has_lost_power: bool) -> bool:
    return _is_end_needed(partition, is_active=False, has_lost_power=has_lost_power)


def _keeping_high_watermark(process: Process, disk: Disk, offset: Offset) -> None:
    saved = disk.saved_high_watermark
    _truncate(process, disk, offset)
    disk.saved_high_watermark = saved


def _without_proposed_members(state: leader.LeaderState, *more: Any) -> leader.Step:
    committed = replace(state.epoch_state, maximal_isr=frozenset(state.epoch_state.isr))
    after, effects = _advanced(replace(state, epoch_state=committed), *more)
    return replace(after, epoch_state=state.epoch_state), effects


def _without_epochs(view: View, row: PartitionImage, members: tuple[isr.IsrMember, ...]) -> None:
    _check_members(view, row, tuple(isr.IsrMember(broker_id=one.broker_id) for one in members))


def _for_all_replicas(*arguments: Any, **named: Any) -> Update:
    update = Update(*arguments, **named)
    return update._replace(incomplete=BROKERS) if update.incomplete else update


def _by_current_ends(
    partition: PartitionImage, known: Brokers, *more: Any, **named: Any
) -> election.Election:
    recovery = unclean_recovery.with_current_ends(partition.recovery, known)
    return _elect(partition._replace(recovery=recovery), known, *more, **named)


def _naming_the_awaited(partition: PartitionImage, *more: Any, **named: Any) -> election.Election:
    result = _elect(partition, *more, **named)
    if result.outcome is election.Outcome.WAITS_FOR_LONGEST_LOG:
        return result._replace(waits_for=partition.recovery.awaited)
    return result


def _always_unclean(*arguments: Any, **_: Any) -> election.Election:
    return _elect(*arguments, allows_unclean=True)


def _electing_by(rank: Callable[[unclean_recovery.Length, bool], Any]) -> Callable[..., NodeId]:
    def best_of(partition: PartitionImage, known: Brokers, replicas: Collection[NodeId]) -> NodeId:
        recovery = unclean_recovery.with_current_ends(partition.recovery, known)
        lengths = unclean_recovery.lengths(recovery)
        ranks = {
            replica: rank(lengths.get(replica, UNKNOWN_LENGTH), replica in partition.lost)
            for replica in replicas
        }
        return max(ranks, key=ranks.__getitem__, default=NO_NODE)

    return best_of


BY_EPOCH_FIRST = _mutant(
    "an unclean election ranks by epoch first",
    "a log with one record that was never committed replaces committed records",
    unclean_recovery,
    "best_of",
    _electing_by(lambda length, is_lost: (length, not is_lost)),
)

_THREE = (ONE, TWO, THREE)

UNFLUSHED = (
    Planted(
        _mutant(
            "a leader skips its flush",
            "it commits a record that it has only in memory",
            leader,
            "on_appended",
            _all_counts_as_flushed,
        ),
        Promise.RECORDS,
        Settings(_THREE, 1),
        "followers away",
        2,
    ),
    Planted(
        _mutant(
            "a follower skips its flush",
            "it fetches again with records in memory (planted in the model of the disk)",
            broker,
            "flush_before_fetch",
            lambda *_: None,
        ),
        Promise.RECORDS,
        Settings((ONE,), 1),
        "moving",
        2,
    ),
    Planted(
        _mutant(
            "a reboot of the released version is trusted",
            "a replica counts as complete, although it has acknowledged records from memory",
            loss_verdict,
            "judge",
            _trusting_all,
        ),
        Promise.RECOVERY,
        Settings(_THREE, 2, is_released=True),
        "backed up",
        2,
        "commit, flush 2",
    ),
)
"""Bugs that rely on records in memory. Random histories have to find these, too."""

PLANTED = (
    *UNFLUSHED,
    Planted(
        _mutant(
            "no reboot is trusted",
            "each power failure starts an unclean recovery, with its exceptions",
            loss_verdict,
            "judge",
            _trusting_none,
        ),
        Promise.REBOOTS,
        Settings(_THREE, 2),
        "backed up",
        1,
    ),
    Planted(
        _mutant(
            "an upgrade leaves records in memory",
            "the next reboot is trusted, and lacks them (planted in the model of the disk)",
            broker,
            "flush_when_upgraded",
            lambda _: None,
        ),
        Promise.RECORDS,
        Settings((ONE,), 1, is_released=True),
        "backed up",
        2,
        "commit, die 1, upgrade 1",
    ),
    Planted(
        _mutant(
            "a high watermark is saved beyond the flushed records",
            "a power failure looks like a disk that lies (planted in the model of the disk)",
            broker,
            "durable_high_watermark",
            lambda process, _: process.high_watermark,
        ),
        Promise.REBOOTS,
        Settings(_THREE, 1),
        "followers away",
        2,
        "serve 1, fetch 1, checkpoint 1",
    ),
    Planted(
        _mutant(
            "a recovered leader keeps its backlog in memory",
            "a second power failure loses committed records (planted in the model of the disk)",
            broker,
            "flush_when_elected",
            lambda _: None,
        ),
        Promise.RECOVERY,
        Settings(_THREE, 1),
        "followers away",
        2,
        "serve 1, fetch 1, fetch 1, forget 3, serve 3",
    ),
    Planted(
        _mutant(
            "an older disk returns as the last known leader",
            "the controllers know that the disk is old, and elect it all the same",
            brokers,
            "_may_return",
            lambda *_: False,
        ),
        Promise.OLD_DISKS,
        Settings(_THREE, 1),
        "followers away",
        1,
    ),
    Planted(
        _mutant(
            "an unfenced broker reports no end",
            "a person's election takes the log of a restarted broker for empty",
            loss_verdict,
            "is_end_needed",
            _as_if_fenced,
        ),
        Promise.ELECTIONS,
        Settings(_THREE, 1),
        "offline",
        2,
    ),
    Planted(
        _mutant(
            "a later epoch always wins the recovery",
            "an uncommitted record replaces one of an earlier epoch that was committed later",
            unclean_recovery,
            "_longest",
            lambda _, intact: max(intact.values()),
        ),
        Promise.RECORDS,
        Settings(_THREE, 2, is_released=True),
        "diverged",
        1,
        "wait",
    ),
    Planted(
        _mutant(
            "a truncation keeps the saved high watermark",
            "a kill looks like a loss of records (planted in the model of the disk)",
            broker,
            "truncate",
            _keeping_high_watermark,
        ),
        Promise.SETTLING,
        Settings(_THREE, 1),
        "after an unclean election",
        2,
    ),
    Planted(
        _mutant(
            "a witness deposes only the leader",
            "two replicas that have copied each other are deposed in turn",
            losses,
            "_replicas_lacking_records",
            lambda partition, _: (partition.leader,),
        ),
        Promise.SETTLING,
        Settings(_THREE, 1, is_released=True),
        "after a blackout",
        2,
    ),
    Planted(
        _mutant(
            "an unclean election ranks by reported losses first",
            "a replica that has lost a few records is passed over for one that never had many",
            unclean_recovery,
            "best_of",
            _electing_by(lambda length, is_lost: (not is_lost, length)),
        ),
        Promise.ELECTIONS,
        Settings(_THREE, 1, is_released=True),
        "recovering",
        2,
    ),
    Planted(
        _mutant(
            "the high watermark ignores a proposed member",
            "the member joins the ISR without the records that were committed meanwhile (KIP-497)",
            leader,
            "_maybe_advance_high_watermark",
            _without_proposed_members,
        ),
        Promise.JOINING,
        Settings(_THREE, 1),
        "proposing",
        1,
        "fetch 2",
    ),
    Planted(
        _mutant(
            "a change of the ISR ignores broker epochs",
            "a broker with an emptied disk joins for a fetch of its former process (KIP-903)",
            isr,
            "_check_members",
            _without_epochs,
        ),
        Promise.JOINING,
        Settings(_THREE, 1),
        "proposing",
        1,
        "empty 3, serve 3",
    ),
    Planted(
        _mutant(
            "a new disk ends the eligibility of all replicas",
            "the partition waits for a person although a complete replica is back",
            brokers,
            "Update",
            _for_all_replicas,
        ),
        Promise.SETTLING,
        Settings(_THREE, 2),
        "followers away",
        1,
        "new-disk 3",
    ),
    Planted(
        _mutant(
            "a registration drops the longest log",
            "the recovery waits for a broker, and elects a shorter log when that broker starts",
            partition_leaders,
            "elect",
            _by_current_ends,
        ),
        Promise.ADVICE,
        Settings(_THREE, 1, is_released=True),
        "longest log down",
        1,
    ),
    Planted(
        _mutant(
            "the advice names the awaited brokers",
            "they are running, and the longest log is on another one",
            offline_reasons,
            "elect",
            _naming_the_awaited,
        ),
        Promise.ADVICE,
        Settings(_THREE, 1, is_released=True),
        "longest log down",
        1,
    ),
    Planted(
        _mutant(
            "any active replica is elected",
            "a record is lost although a replica that was only killed has it",
            partition_leaders,
            "elect",
            _always_unclean,
        ),
        Promise.SPARED_RECORDS,
        Settings(_THREE, 2, is_released=True),
        "backed up",
        1,
        "commit, die 1, die 2, die 3, power 1",
    ),
    Planted(
        _mutant(
            "a resigning leader commits alone",
            "the high watermark stops waiting for the followers that are about to take over",
            leader,
            "resign",
            _resign_and_stop_waiting,
        ),
        Promise.RECORDS,
        Settings(_THREE, 1),
        "backed up",
        2,
        "resign",
    ),
)
