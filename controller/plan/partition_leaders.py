"""Elects partition leaders, and changes ISRs when brokers fail, return or lose data (KIP-966).

    in the ISR ──fenced, stopped, slow──▶ eligible, while the ISR is below min.insync.replicas
       ▲                                     │
       └──elected, if the ISR is empty───────┘     lost records ──▶ neither, until it has caught up

The leader stays if it may lead. Otherwise the new one is the first active replica, in the order of
the partition's replicas, from the first of these groups that has one:

    1. The ISR.
    2. Eligible leader replicas. While the ISR is smaller than min.insync.replicas, the high
       watermark does not advance: a replica that leaves the ISR then has all committed records.
    3. If both are empty: the last known leader, provided that it has lost no more than what was not
       flushed when its machine went down.
    4. Only with unclean.leader.election.enable, or on request: any other replica.

In case 4, committed records may be lost, and the record of the change says so: `unclean`. Then
other replicas delete what the leader lacks. In case 3 they do not: one that has more committed
records reports that, and the partition is offline until somebody decides (`losses`).

If the only replica of a partition gets another log directory, there is nothing to decide: it leads
with whatever it has, by case 3, and that counts as unclean (`Changes.accept_loss`).

The leader epoch is raised when the leader changes or a replica is removed, but not when the ISR
shrinks (as in Kafka since metadata.version 3.6-IV0). It is also raised when a replica has lost
records, so that the leader forgets what that one has acknowledged.
"""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from controller.plan.assignment import Assignment, excluding
from controller.plan.view import View
from klamm.common.config.dynamic_keys import MIN_INSYNC, UNCLEAN_ELECTION
from klamm.common.config.topic import TopicConfig
from klamm.common.ids import NO_NODE, NodeId, TopicId
from klamm.common.metadata.image import PartitionImage, TopicImage
from klamm.common.metadata.records import PartitionChange, PartitionChangeRecord, ResourceType

CONFIGS = frozenset({MIN_INSYNC, UNCLEAN_ELECTION})
"""Topic configs that affect elections."""

MayLead = Callable[[NodeId], bool]


class Rules(NamedTuple):
    """How leaders of one topic are elected."""

    min_insync: int = 1
    """The topic's `min.insync.replicas`."""
    unclean: bool = False
    """The topic's `unclean.leader.election.enable`."""


def rules_of(view: View, topic: str, configs: Mapping[str, str] | None = None) -> Rules:
    """The election rules that follow from a topic's configs.

    Args:
        configs: The topic's configs; None: those in the image.
    """
    image = view.image
    own = image.config(ResourceType.TOPIC, topic) if configs is None else configs
    of_cluster = image.config(ResourceType.BROKER, "")
    unclean = view.unclean_default
    if UNCLEAN_ELECTION in of_cluster:
        unclean = TopicConfig.effective(of_cluster).unclean_leader_election_enable
    rules = Rules(int(of_cluster.get(MIN_INSYNC, "1")), unclean)
    if CONFIGS.isdisjoint(own):
        return rules
    effective = TopicConfig.effective(own)
    if MIN_INSYNC in own:
        rules = rules._replace(min_insync=effective.min_insync_replicas)
    if UNCLEAN_ELECTION in own:
        rules = rules._replace(unclean=effective.unclean_leader_election_enable)
    return rules


def active_brokers(view: View) -> frozenset[NodeId]:
    """Brokers that may lead and be in an ISR. For membership only: the order is not
    deterministic."""
    return frozenset(broker_id for broker_id, broker in view.image.brokers.items() if broker.active)


class Update(NamedTuple):
    """What happens to the replicas of a partition, before a leader is elected."""

    isr: tuple[NodeId, ...]
    incomplete: Collection[NodeId] = ()
    """Replicas that lack, or may lack, committed records, and so are no longer eligible."""
    lost: tuple[NodeId, ...] = ()
    """Those of `incomplete` that certainly lack some."""
    assignment: Assignment | None = None
    """A new assignment of replicas; None: unchanged."""


def change_to(
    partition: PartitionImage, update: Update, may_lead: MayLead, rules: Rules
) -> PartitionChange | None:
    """The change to record so that the partition gets this ISR, and a leader that fits it; None if
    nothing changes."""
    return _common_change(partition, update, may_lead, rules) or _any_change(
        partition, update, may_lead, rules
    )


def _common_change(
    partition: PartitionImage, update: Update, may_lead: MayLead, rules: Rules
) -> PartitionChange | None:
    """What `_any_change` returns, in a fifth of its time, if only the ISR changes and remains large
    enough, and has a leader. That is nearly all of a failover. None in any other case."""
    isr = update.isr
    is_special = partition.elr or partition.lost or partition.moves or update.lost
    if is_special or update.assignment or isr == partition.isr or len(isr) < rules.min_insync:
        return None
    if partition.leader in isr and may_lead(partition.leader):
        return PartitionChange(partition.partition, isr)
    for replica in partition.replicas:
        if replica in isr and may_lead(replica):
            return PartitionChange(partition.partition, isr, replica)
    return None


def _any_change(
    partition: PartitionImage, update: Update, may_lead: MayLead, rules: Rules
) -> PartitionChange | None:
    updated = _update_replicas(partition, update)
    after, is_unclean = _elect(updated, may_lead, rules)
    removed = excluding(partition.replicas, after.replicas)
    keeps_epoch = not removed and not (update.lost and after.leader != NO_NODE)
    change = PartitionChange(
        partition=partition.partition,
        isr=None if after.isr == partition.isr else after.isr,
        leader=None if after.leader == partition.leader and keeps_epoch else after.leader,
        replicas=None if after.replicas == partition.replicas else after.replicas,
        elr=None if after.elr == partition.elr else after.elr,
        unclean=is_unclean,
        lost=None if after.lost == partition.lost else after.lost,
        adding=None if after.adding == partition.adding else after.adding,
        removing=None if after.removing == partition.removing else after.removing,
    )
    return None if change == PartitionChange(partition=partition.partition) else change


def _update_replicas(partition: PartitionImage, update: Update) -> PartitionImage:
    """Change the replicas, and complete a reassignment if the ISR allows it. Replicas that leave
    the ISR become eligible."""
    after, isr = partition, update.isr
    if update.assignment is not None or partition.moves:
        assignment = update.assignment or Assignment.from_partition(partition)
        assignment, isr = assignment.complete(isr)
        after = partition._replace(**assignment._asdict())
    removed = excluding(partition.replicas, after.replicas)
    complete = dict.fromkeys((*partition.elr, *partition.isr))
    lost = dict.fromkeys((*partition.lost, *update.lost))
    return after._replace(
        isr=isr,
        elr=excluding(complete, (*isr, *update.incomplete, *removed)),
        lost=excluding(lost, (*isr, *removed)),
    )


def _elect(
    partition: PartitionImage, may_lead: MayLead, rules: Rules
) -> tuple[PartitionImage, bool]:
    """Elect a leader. Returns the partition, and whether committed records may be lost.

    No replica is eligible beside an ISR of `min.insync.replicas`, which may commit records alone,
    or beside a leader that may lack records.
    """
    leader = _elect_complete(partition, may_lead)
    may_lack = leader == NO_NODE
    if may_lack:
        leader = _elect_incomplete(partition, may_lead, is_any_allowed=rules.unclean)
    is_elected = leader != NO_NODE
    isr = (leader,) if is_elected and leader not in partition.isr else partition.isr
    is_full = len(isr) >= min(rules.min_insync, len(partition.replicas))
    after = partition._replace(
        leader=leader,
        isr=isr,
        elr=() if is_full or (may_lack and is_elected) else excluding(partition.elr, isr),
        lost=excluding(partition.lost, isr),
    )
    is_loss_accepted = rules.unclean or partition.awaits_unclean_election
    return after, may_lack and is_elected and is_loss_accepted


def _elect_complete(partition: PartitionImage, may_lead: MayLead) -> NodeId:
    """Elect a leader that has all committed records: from the ISR, or an eligible replica."""
    if partition.leader in partition.isr and may_lead(partition.leader):
        return partition.leader
    for complete in (partition.isr, partition.elr):
        for replica in partition.replicas:
            if replica in complete and may_lead(replica):
                return replica
    return NO_NODE


def _elect_incomplete(
    partition: PartitionImage, may_lead: MayLead, *, is_any_allowed: bool
) -> NodeId:
    """Elect a leader that may lack committed records: the last known leader, if no replica with all
    of them is left, not even on a broker that is down; or any replica, if that is allowed."""
    last, lost = partition.last_known_leader, partition.lost
    is_alone = not partition.isr and not partition.elr
    if is_alone and last in partition.replicas and last not in lost and may_lead(last):
        return last
    if not is_any_allowed:
        return NO_NODE
    # Replicas that have lost records come last, since they may have lost all.
    replicas = sorted(partition.replicas, key=lambda replica: (replica in lost, replica != last))
    return next((replica for replica in replicas if may_lead(replica)), NO_NODE)


def after_config(
    view: View, topic: str, configs: Mapping[str, str]
) -> tuple[PartitionChangeRecord, ...]:
    """Changes of a topic's partitions that must be made together with a change of its configs.
    With a smaller `min.insync.replicas`, a leader may commit records that eligible replicas do
    not have."""
    of = view.image.topics.named(topic)
    assert of is not None, f"there is no topic {topic}"
    rules, active = rules_of(view, topic, configs), active_brokers(view)
    changes = Changes(view)
    for partition in below_min_isr(of):
        changes.add(of.topic_id, partition, Update(partition.isr), active.__contains__, rules)
    return changes.records()


def below_min_isr(topic: TopicImage) -> list[PartitionImage]:
    """The partitions that have eligible replicas, or no leader."""
    return [it for it in topic.partitions if it.elr or it.leader == NO_NODE]


class Changes:
    """Collects changes of partitions and turns them into records."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._by_topic: dict[TopicId, dict[int, PartitionChange]] = {}
        self._rules: dict[TopicId, Rules] = {}
        self._default_rules: Rules | None = None
        """Those of all topics without configs."""

    def of(self, topic_id: TopicId) -> Collection[int]:
        """The numbers of the topic's partitions that have a change."""
        return self._by_topic.get(topic_id, ())

    def rules(self, topic_id: TopicId) -> Rules:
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
        rules: Rules | None = None,
    ) -> PartitionChange | None:
        """Add the result of `change_to` for a partition."""
        change = change_to(partition, update, may_lead, rules or self.rules(topic_id))
        if change is not None:
            self._by_topic.setdefault(topic_id, {})[partition.partition] = change
        return change

    def accept_loss(self, topic_id: TopicId, partition: PartitionImage) -> None:
        """Let the only replica of a partition lead again once its broker is unfenced, whichever
        records it has then."""
        change = PartitionChange(
            partition.partition, isr=(), leader=NO_NODE, elr=(), lost=(), unclean=True
        )
        self._by_topic.setdefault(topic_id, {})[partition.partition] = change

    def records(self) -> tuple[PartitionChangeRecord, ...]:
        """The records, one for each topic."""
        by_id = sorted(self._by_topic.items(), key=lambda id_and_changes: id_and_changes[0].int)
        return tuple(
            PartitionChangeRecord(topic_id=topic_id, changes=tuple(sorted(changes.values())))
            for topic_id, changes in by_id
        )
