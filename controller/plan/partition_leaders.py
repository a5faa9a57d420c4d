"""Changes the leaders and ISRs of partitions when brokers fail, return or lose data (KIP-966).

    in the ISR ──fenced, stopped, slow──▶ eligible, while the ISR is below min.insync.replicas
       ▲                                     │
       └──elected, if the ISR is empty───────┘     lost records ──▶ neither, until it has caught up

`election` chooses the leader. An unclean election is flagged in the partition change, which tells
the other replicas to discard any records that the new leader lacks. After a clean election, a
replica that has more committed records than the leader keeps them and reports the problem (see
`losses`).

If a partition's only replica comes back with a different log directory, it leads with whatever it
has, and the election counts as unclean (`Changes.accept_loss`).

The leader epoch is bumped when the leader changes or a replica is removed, but not when the ISR
shrinks (as in Kafka since metadata.version 3.6-IV0). It is also bumped when a replica loses records
or its log fails, so that the leader forgets that replica's acknowledgements, and when the end of a
reassignment raises the minimum ISR.
"""

from collections.abc import Collection
from typing import NamedTuple

from controller.plan import unclean_recovery
from controller.plan.assignment import Assignment, excluding
from controller.plan.election import Election, MayLead, Outcome, elect
from controller.plan.unclean_recovery import Brokers
from controller.plan.view import View
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.config.dynamic_keys import MIN_INSYNC, UNCLEAN_ELECTION
from klamm.config.topic_keys import TOPIC_KEYS
from klamm.metadata import replication
from klamm.metadata.image import PartitionImage, TopicImage
from klamm.metadata.records import (
    NO_RECOVERY,
    PartitionChange,
    PartitionChangeRecord,
    ResourceType,
    UncleanRecovery,
)

CONFIGS = frozenset({MIN_INSYNC, UNCLEAN_ELECTION})
"""Topic configs that affect elections."""

_UNCLEAN_KEY = TOPIC_KEYS[UNCLEAN_ELECTION]


class ElectionRules(NamedTuple):
    """The topic configs that govern the leader elections of one topic."""

    min_insync: int | None = None
    """The topic's `min.insync.replicas`, or None if it is not set."""
    unclean: bool = False
    """The topic's `unclean.leader.election.enable`."""


def rules_of(view: View, topic: str) -> ElectionRules:
    """The election rules that follow from a topic's configs.

    A failover calls this for every topic, so it parses only the two values that it needs.

    Raises:
        ValueError: One of the two values is invalid. No request can store such a value, and
            guessing a rule could elect a leader that lacks committed records.
    """
    image = view.image
    topic_configs = image.config(ResourceType.TOPIC, topic)
    cluster_configs = image.config(ResourceType.BROKER, "")
    unclean = topic_configs.get(UNCLEAN_ELECTION, cluster_configs.get(UNCLEAN_ELECTION))
    return ElectionRules(
        replication.configured_min_insync(image, topic),
        view.unclean_default if unclean is None else _UNCLEAN_KEY.parse_boolean(unclean),
    )


def active_brokers(view: View) -> frozenset[NodeId]:
    """Return the brokers that may lead or be in an ISR. Do not rely on the iteration order."""
    return frozenset(broker_id for broker_id, broker in view.image.brokers.items() if broker.active)


class Update(NamedTuple):
    """The changes to apply to a partition's replicas before electing its leader."""

    isr: tuple[NodeId, ...]
    incomplete: Collection[NodeId] = ()
    """Replicas that lack, or may lack, committed records, and so are no longer eligible."""
    lost: tuple[NodeId, ...] = ()
    """Replicas that are known for certain to lack committed records."""
    assignment: Assignment | None = None
    """The new replica assignment, or None to keep the current one."""
    recovery: UncleanRecovery | None = None
    """The new unclean recovery state, or None to keep the current one."""
    bumps_epoch: bool = False
    """Whether to bump the leader epoch, so that the leader forgets its followers' progress."""


def change_to(
    partition: PartitionImage,
    update: Update,
    may_lead: MayLead,
    rules: ElectionRules,
    brokers: Brokers,
) -> PartitionChange | None:
    """Apply `update`, elect a leader, and return the resulting change, or None if there is none."""
    return _common_change(partition, update, may_lead, rules) or _any_change(
        partition, update, may_lead, rules, brokers
    )


def _common_change(
    partition: PartitionImage, update: Update, may_lead: MayLead, rules: ElectionRules
) -> PartitionChange | None:
    """A fast path for `_any_change` that handles most partitions in a failover.

    It applies when only the ISR changes, and the new ISR is large enough and contains a possible
    leader. Returns None in all other cases.
    """
    isr = update.isr
    is_special = partition.elr or partition.lost or partition.is_reassigning or update.lost
    if is_special or update.assignment or update.bumps_epoch:
        return None
    if isr == partition.isr or len(isr) < replication.min_insync(rules.min_insync, partition):
        return None
    if partition.leader in isr and may_lead(partition.leader):
        return PartitionChange(partition.partition, isr)
    for replica in partition.replicas:
        if replica in isr and may_lead(replica):
            return PartitionChange(partition.partition, isr, replica)
    return None


def _any_change(
    partition: PartitionImage,
    update: Update,
    may_lead: MayLead,
    rules: ElectionRules,
    brokers: Brokers,
) -> PartitionChange | None:
    updated = _update_replicas(partition, update)
    election = elect(updated, brokers, may_lead, allows_unclean=rules.unclean)
    after = _with_leader(updated, election, rules)
    removed = excluding(partition.replicas, after.replicas)
    restarts_leader = update.lost or update.bumps_epoch or _raises_minimum(partition, after, rules)
    keeps_epoch = not removed and not (restarts_leader and after.leader != NO_NODE)
    keeps_a_leader = NO_NODE not in (partition.leader, after.leader)
    change = PartitionChange(
        partition=partition.partition,
        isr=None if after.isr == partition.isr else after.isr,
        leader=None if after.leader == partition.leader and keeps_epoch else after.leader,
        replicas=None if after.replicas == partition.replicas else after.replicas,
        elr=None if after.elr == partition.elr else after.elr,
        unclean=election.is_unclean,
        lost=None if after.lost == partition.lost else after.lost,
        adding=None if after.adding == partition.adding else after.adding,
        removing=None if after.removing == partition.removing else after.removing,
        recovery=None if keeps_a_leader or after.recovery == partition.recovery else after.recovery,
        recovered=election.outcome is Outcome.LONGEST_LOG,
    )
    return None if change == PartitionChange(partition=partition.partition) else change


def _raises_minimum(before: PartitionImage, after: PartitionImage, rules: ElectionRules) -> bool:
    """Whether a reassignment ends with a higher minimum ISR, as it can if none is configured.

    The leader's own AlterPartition request can end it, and the response does not say so. Without a
    new leader epoch, the leader could then shrink the ISR before it sees the metadata, and commit
    alone while its followers are eligible.
    """
    if not before.is_reassigning or after.is_reassigning:
        return False
    configured = rules.min_insync
    return replication.min_insync(configured, after) > replication.min_insync(configured, before)


def _update_replicas(partition: PartitionImage, update: Update) -> PartitionImage:
    """Apply an update to the partition's replicas, and complete a reassignment if possible.

    Replicas that leave the ISR become eligible leader replicas, unless they may lack records.
    """
    after = partition
    isr = update.isr
    if update.assignment is not None or partition.is_reassigning:
        assignment = update.assignment or Assignment.from_partition(partition)
        assignment, isr = assignment.complete(isr)
        after = partition._replace(**assignment._asdict())
    removed = excluding(partition.replicas, after.replicas)
    complete = dict.fromkeys((*partition.elr, *partition.isr))
    lost = dict.fromkeys((*partition.lost, *update.lost))
    last = partition.last_known_leader
    if last in after.replicas and last not in partition.replicas:
        # One reassignment removed the last leader, which deleted its log, and another is now adding
        # it back.
        lost[last] = None
    recovery = partition.recovery if update.recovery is None else update.recovery
    return after._replace(
        isr=isr,
        recovery=unclean_recovery.without(recovery, removed) if removed else recovery,
        elr=excluding(complete, (*isr, *update.incomplete, *removed)),
        lost=excluding(lost, (*isr, *removed)),
    )


def _with_leader(
    partition: PartitionImage, election: Election, rules: ElectionRules
) -> PartitionImage:
    """Return the partition's state after an election.

    The eligible leader replicas are cleared if the ISR has reached `min.insync.replicas`, because
    it can then commit without them. That includes a reassignment that lowers the minimum. They are
    also cleared if the new leader may lack records.
    """
    may_lack = election.outcome not in (Outcome.IN_SYNC, Outcome.ELIGIBLE)
    leader = election.leader
    is_elected = leader != NO_NODE
    isr = (leader,) if is_elected and leader not in partition.isr else partition.isr
    is_full = len(isr) >= replication.min_insync(rules.min_insync, partition)
    return partition._replace(
        leader=leader,
        isr=isr,
        elr=() if is_full or (may_lack and is_elected) else excluding(partition.elr, isr),
        lost=excluding(partition.lost, isr),
    )


def after_config(view: View, topic: TopicImage) -> tuple[PartitionChangeRecord, ...]:
    """Return the partition changes that must be written atomically with a topic config change.

    For example, lowering `min.insync.replicas` lets a leader commit records that the eligible
    leader replicas do not have, so they must stop being eligible. `view` must already have the new
    configs.
    """
    active = active_brokers(view)
    changes = Changes(view)
    for partition in leaderless_or_with_elr(topic):
        changes.add(topic.topic_id, partition, Update(partition.isr), active.__contains__)
    return changes.records()


def leaderless_or_with_elr(topic: TopicImage) -> list[PartitionImage]:
    """Find the topic's partitions that are leaderless or have eligible leader replicas."""
    return [
        partition for partition in topic.partitions if partition.elr or partition.leader == NO_NODE
    ]


class Changes:
    """Collects partition changes and turns them into records."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._by_topic: dict[TopicId, dict[int, PartitionChange]] = {}
        self._rules: dict[TopicId, ElectionRules] = {}
        self._default_rules: ElectionRules | None = None
        """The cached rules for topics that have no config overrides."""

    def of(self, topic_id: TopicId) -> Collection[int]:
        """The indexes of the changed partitions in the topic."""
        return self._by_topic.get(topic_id, ())

    def rules(self, topic_id: TopicId) -> ElectionRules:
        rules = self._rules.get(topic_id)
        if rules is None:
            name = self._view.image.topics.by_id[topic_id].name
            if self._view.image.config(ResourceType.TOPIC, name):
                rules = rules_of(self._view, name)
            else:
                rules = self._default_rules = self._default_rules or rules_of(self._view, name)
            self._rules[topic_id] = rules
        return rules

    def add(
        self,
        topic_id: TopicId,
        partition: PartitionImage,
        update: Update,
        may_lead: MayLead,
        rules: ElectionRules | None = None,
    ) -> PartitionChange | None:
        """Add the result of `change_to` for a partition."""
        rules = rules or self.rules(topic_id)
        change = change_to(partition, update, may_lead, rules, self._view.image.brokers)
        if change is not None:
            self._by_topic.setdefault(topic_id, {})[partition.partition] = change
        return change

    def accept_loss(self, topic_id: TopicId, partition: PartitionImage) -> None:
        """Let a partition's only replica lead again once unfenced, despite its lost records."""
        change = PartitionChange(
            partition.partition,
            isr=(),
            leader=NO_NODE,
            elr=(),
            lost=(),
            unclean=True,
            recovery=None if partition.recovery == NO_RECOVERY else NO_RECOVERY,
        )
        self._by_topic.setdefault(topic_id, {})[partition.partition] = change

    def records(self) -> tuple[PartitionChangeRecord, ...]:
        """Return the collected changes as one PartitionChangeRecord per topic."""
        by_id = sorted(self._by_topic.items(), key=lambda id_and_changes: id_and_changes[0].int)
        return tuple(
            PartitionChangeRecord(topic_id=topic_id, changes=tuple(sorted(changes.values())))
            for topic_id, changes in by_id
        )
