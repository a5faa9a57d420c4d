"""Sets and removes the throttle of `klamm reassign` (KIP-73).

A throttle consists of a rate on each broker and a list of throttled replicas on each topic. Other
reassignments and the operator's own throttles use the same configs, so the command follows these
rules:

- It adds its own replicas to the lists, and later removes only those.
- It adopts the throttle of a move that is already in progress, so it can safely be rerun.
- It leaves a broker's rate in place while any throttled move needs it. It then restores the
  previous rate, unless that rate also came from a move.
- It leaves a topic's lists alone if the topic was deleted and recreated in the meantime.

The planning functions are pure. Functions that take a connection raise the same errors as its
`request` method.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import NamedTuple
from uuid import UUID

from klamm.common.errors import ApiError, CommandError, KlammError
from klamm.common.ids import TopicPartition
from klamm.config.keys import VALUE_BYTES_MAX
from klamm.config.throttles import Side, ThrottledReplicas
from klamm.metadata.moves import Move
from klamm_tools.admin_client import configs, reassignments
from klamm_tools.admin_client.configs import ConfigSource, Resource, ResourceType
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.cli import output
from klamm_tools.cli.connection import Connection

Copies = Mapping[TopicPartition, reassignments.Move]
Values = dict[str, str | None]
"""Configs by key. None means that the config is unset, or is to be removed."""

NO_RATES: Values = {side.rate_key: None for side in Side}
NO_LISTS: Values = {side.replicas_key: None for side in Side}

_THROTTLE_OFF = "`klamm reassign --throttle off`"


class Entry(NamedTuple):
    """A replica in one of a topic's lists."""

    partition: TopicPartition
    side: Side
    broker: int


class Cluster(NamedTuple):
    """The throttles and moves of a cluster."""

    lists: Mapping[tuple[str, Side], ThrottledReplicas]
    """By topic; all topics have both."""
    rates: Mapping[int, Values]
    """Each available broker's own rates, excluding the cluster-wide default."""
    copies: Copies
    """The moves in progress."""
    topic_ids: Mapping[str, UUID]

    def entries(self) -> set[Entry]:
        """The replicas that are listed by name, and not as `*`."""
        return {
            Entry(TopicPartition(topic, partition), side, broker)
            for (topic, side), replicas in self.lists.items()
            for partition, broker in replicas.pairs
        }

    def list_of(self, entry: Entry) -> ThrottledReplicas:
        return self.lists.get((entry.partition.topic, entry.side), ThrottledReplicas())

    def is_listed(self, entry: Entry) -> bool:
        return self.list_of(entry).includes(entry.partition.partition, entry.broker)


class Throttle(NamedTuple):
    """What a command has to undo."""

    entries: set[Entry]
    former_rates: dict[int, Values]
    """By broker."""
    topic_ids: Mapping[str, UUID]
    """The ids that the topics had when the entries were added or adopted."""

    def without_deleted_topics(self, cluster: Cluster) -> "Throttle":
        """Drop the entries of deleted topics, even if another topic now has the same name."""
        existing = {topic for topic, _ in self.topic_ids.items() & cluster.topic_ids.items()}
        entries = {entry for entry in self.entries if entry.partition.topic in existing}
        return self._replace(entries=entries)


class Changes(NamedTuple):
    topics: dict[str, Values]
    brokers: dict[int, Values]


def adopt_throttle(cluster: Cluster, partitions: Collection[TopicPartition]) -> Throttle:
    """Adopt the throttle of whichever of these partitions are moving."""
    entries = {
        entry
        for entry in cluster.entries()
        if entry.partition in cluster.copies and entry.partition in partitions
    }
    return Throttle(entries, {entry.broker: NO_RATES for entry in entries}, cluster.topic_ids)


def plan_throttle(cluster: Cluster, copies: Copies, rate: int) -> tuple[Throttle, Changes]:
    """Throttle these moves, which may be in progress already, to `rate` bytes per second.

    Raises:
        CommandError: A topic's list would be too long.
    """
    throttle = adopt_throttle(cluster, copies)
    wanted = _entries(copies)
    added = {entry for entry in wanted if not cluster.is_listed(entry)}
    rates_of_moves = adopt_throttle(cluster, cluster.copies).former_rates
    brokers = sorted({entry.broker for entry in wanted} & cluster.rates.keys())
    former_rates = {broker: rates_of_moves.get(broker, cluster.rates[broker]) for broker in brokers}
    rates: Values = dict.fromkeys(NO_RATES, str(rate))
    lists = _changed_lists(cluster, added, is_added=True)
    for topic, values in lists.items():
        for key, value in values.items():
            if len(value or "") > VALUE_BYTES_MAX:
                raise CommandError(
                    f"{topic} has too many moves for a throttle: {key} can have at most "
                    f"{VALUE_BYTES_MAX} characters. Move a few partitions at a "
                    "time, by naming them as TOPIC:PARTITION."
                )
    return (
        Throttle(throttle.entries | added, throttle.former_rates | former_rates, cluster.topic_ids),
        Changes(lists, dict.fromkeys(brokers, rates)),
    )


def plan_release(cluster: Cluster, throttle: Throttle) -> Changes:
    """Undo a throttle, except where a move in progress still needs it."""
    done = {entry for entry in throttle.entries if entry.partition not in cluster.copies}
    busy = {entry.broker for entry in _entries(cluster.copies) if cluster.is_listed(entry)}
    rates = {
        broker: former
        for broker, former in throttle.former_rates.items()
        if broker in cluster.rates and broker not in busy
    }
    return Changes(_changed_lists(cluster, done, is_added=False), rates)


def plan_remove_all(cluster: Cluster, names: Collection[str]) -> Changes:
    """Remove these topics' lists, whoever set them, and the rates of brokers that no other topic
    lists."""
    lists = {key: replicas for key, replicas in cluster.lists.items() if str(replicas)}
    others = [replicas for (topic, _), replicas in lists.items() if topic not in names]
    busy = {broker for replicas in others for _, broker in replicas.pairs}
    if any(replicas.is_all for replicas in others):
        busy = set(cluster.rates)
    rated = (broker for broker, rates in cluster.rates.items() if rates != NO_RATES)
    return Changes(
        {topic: NO_LISTS for topic, _ in lists if topic in names},
        {broker: NO_RATES for broker in rated if broker not in busy},
    )


def _entries(copies: Copies) -> set[Entry]:
    """The entries that throttle these moves. Any source may become the leader."""
    return {
        Entry(partition, side, broker)
        for partition, copy in copies.items()
        if copy.destinations
        for side, brokers in ((Side.LEADER, copy.sources), (Side.FOLLOWER, copy.destinations))
        for broker in brokers
    }


def _changed_lists(cluster: Cluster, entries: Iterable[Entry], is_added: bool) -> dict[str, Values]:
    changed: dict[tuple[str, Side], set[tuple[int, int]]] = defaultdict(set)
    for (topic, partition), side, broker in entries:
        changed[topic, side].add((partition, broker))
    values: dict[str, Values] = defaultdict(dict)
    for (topic, side), pairs in changed.items():
        replicas = cluster.lists.get((topic, side))  # None if the topic was deleted.
        if replicas is not None and not replicas.is_all:
            after = replicas.pairs | pairs if is_added else replicas.pairs - pairs
            values[topic][side.replicas_key] = str(ThrottledReplicas(after)) or None
    return dict(values)


@contextmanager
def applied(
    connection: Connection, moves: Iterable[Move], rate: int, selected: set[str]
) -> Iterator[None]:
    """Throttle these moves while the block starts them and waits for them. Afterwards, even after
    Ctrl-C, remove whatever they no longer need, and mention other throttles on the `selected`
    topics."""
    cluster = connection.request(_describe)
    copies = {}
    for partition, replicas in moves:
        name = TopicPartition(partition.topic, partition.number)
        ongoing = cluster.copies.get(name)
        sources = frozenset(partition.replicas) if ongoing is None else ongoing.sources
        copies[name] = reassignments.Move(sources, frozenset(replicas) - sources)
    throttle, changes = plan_throttle(cluster, copies, rate)
    for broker, former_rates in sorted(throttle.former_rates.items()):
        for key, value in former_rates.items():
            if value is not None:
                output.note(f"broker-{broker} has {key}={value}, which is replaced for the moves.")
    try:
        connection.request(partial(_apply, changes))
        yield
    finally:
        _release(connection, throttle, selected)


@contextmanager
def removed_after_cancel(connection: Connection, partitions: set[TopicPartition]) -> Iterator[None]:
    """Remove these moves' throttle after the block has cancelled them. No particular broker is
    contacted before that, because a move is often cancelled when one is unreachable."""
    throttle = Throttle(set(), {}, {})
    with suppress(ApiError):  # A user may have the right to cancel, but not to see configs.
        throttle = adopt_throttle(connection.request(_describe_without_rates), partitions)
    yield
    if throttle.entries:
        _release(connection, throttle, set())


def remove_all(connection: Connection, names: set[str], dry_run: bool) -> None:
    """Remove all throttles of these topics; see `plan_remove_all`."""
    changes = plan_remove_all(connection.request(_describe), names)
    owners = [f"topic {topic}" for topic in changes.topics]
    owners += [f"broker-{broker}" for broker in sorted(changes.brokers)]
    if not owners:
        output.note("There is no throttle to remove.")
    elif dry_run:
        output.note(f"This would remove the throttles of {', '.join(owners)}.")
    else:
        connection.request(partial(_apply, changes))
        output.note(f"Removed the throttles of {', '.join(owners)}.")


def _release(connection: Connection, throttle: Throttle, selected: set[str]) -> None:
    """Remove the throttle of moves that have ended, and say what is left."""
    try:
        cluster = connection.request(_describe)
        throttle = throttle.without_deleted_topics(cluster)
        changes = plan_release(cluster, throttle)
        connection.request(partial(_apply, changes))
    except KlammError:
        output.note(f"The throttle could not be removed: use {_THROTTLE_OFF}.")
        raise
    if any(entry.partition in cluster.copies for entry in throttle.entries):
        output.note(
            "The moves continue, and so does their throttle. `klamm reassign --throttle RATE` "
            f"waits for them and removes it; if they have completed by then, use {_THROTTLE_OFF}."
        )
        return
    if changes.topics or changes.brokers:
        output.note("The throttle was removed.")
    for broker in sorted(throttle.former_rates.keys() - changes.brokers.keys()):
        if broker in cluster.rates:
            output.note(f"broker-{broker} keeps its rate, because moves in progress need it.")
        else:
            output.note(
                f"broker-{broker} is not available. When it is back, {_THROTTLE_OFF} removes its "
                "rate."
            )
    others = {entry.partition for entry in cluster.entries() - throttle.entries}
    if left := sorted({partition.topic for partition in others - cluster.copies.keys()} & selected):
        output.note(
            f"An earlier throttle is still set on {', '.join(left)}: {_THROTTLE_OFF} removes it."
        )


async def _describe(client: KafkaClient) -> Cluster:
    rates = {}
    for broker, entries in (await configs.describe_brokers(client, list(NO_RATES))).items():
        own = (
            config
            for config in entries
            if config.config_source == ConfigSource.DYNAMIC_BROKER_CONFIG
        )
        rates[broker] = NO_RATES | {config.name: config.value for config in own}
    return (await _describe_without_rates(client))._replace(rates=rates)


async def _describe_without_rates(client: KafkaClient) -> Cluster:
    metadata = await client.metadata()
    topic_ids = {str(topic.name): topic.topic_id for topic in metadata.topics}
    topic_configs = await configs.describe_topics(
        client, sorted(topic_ids), list(NO_LISTS), if_exists=True
    )
    lists = {}
    for topic, entries in topic_configs.items():
        values = {config.name: config.value for config in entries}
        for side in Side:
            lists[topic, side] = ThrottledReplicas.parse(values.get(side.replicas_key) or "")
    return Cluster(lists, {}, await reassignments.ongoing_copies(client), topic_ids)


async def _apply(changes: Changes, client: KafkaClient) -> None:
    await configs.set_on_topics(client, changes.topics)
    for broker, rates in sorted(changes.brokers.items()):
        resource = Resource(ResourceType.BROKER, str(broker))
        await configs.alter(client, resource, configs.changes_to(rates))
