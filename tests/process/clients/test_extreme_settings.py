"""Each numeric key of topics, groups and brokers is tried with its smallest and its largest value.

- Keys of topics, and their defaults: on replicas that are held against the model of a partition.
- Keys of groups, coordinators and replication: on three simulated brokers with their clients.
- All others: on a real node with TLS and SASL, and with a real client.

An extreme value may make a broker refuse its clients. But nothing may crash.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer

from klamm.config.broker import BrokerConfig
from klamm.config.group_keys import GROUP_KEYS
from klamm.config.keys import INT_MAX, ConfigKey, Kind, Scope
from klamm.config.settings import ALL_KEYS
from klamm.config.topic_keys import BROKER_SYNONYMS, TOPIC_KEYS
from klamm.metadata.records import ResourceType
from tests.deadline import PROCESSES_S, until
from tests.process.secured import SecuredNode
from tests.sim import loop
from tests.sim.brokers import copies, groups, shares
from tests.sim.brokers.world import SETTINGS, FaultProfile, ForgivingWorld, Scenario
from tests.sim.partition.deadlines import check_deadlines
from tests.sim.partition.world import IDEMPOTENT, TRANSACTIONAL, World

pytestmark = pytest.mark.slow

IN_CI = 40
"""One in this many cases with whole brokers is tested here, and all by `make test-long`."""

OF_NEW_TOPICS = (".num.partitions", ".replication.factor", ".segment.bytes", ".min.isr")
SIMULATED = ("group.", "offset", "transaction", "replica.", "log.", "producer.", "fetch.")
"""Simulated brokers create no topics, and have no listeners."""

REFUSING = {
    ("default.replication.factor", str(INT_MAX)),
    ("max.connections", "0"),
    ("num.partitions", str(INT_MAX)),
    ("offsets.topic.num.partitions", str(INT_MAX)),
    ("offsets.topic.replication.factor", str(INT_MAX)),
    ("sasl.server.max.receive.size", "1"),
    ("socket.request.max.bytes", "1"),
    ("transaction.state.log.num.partitions", str(INT_MAX)),
    ("transaction.state.log.replication.factor", str(INT_MAX)),
}
"""With these, a real node need not serve its client."""

NOT_STARTING = {
    ("initial.broker.registration.timeout.ms", "1"): "could not register within",
    ("klamm.http.port", "65535"): "klamm.http.port=65536",  # The controller gets the next port.
    ("max.connections.per.ip", "0"): "max.connections.per.ip.overrides",
}
"""With these, it ends with this message."""


@pytest.fixture
def no_logs() -> Iterator[None]:
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


def try_on_replicas(key: ConfigKey, value: str, directory: Path) -> None:
    settings = {key.name: value}
    if key.scope is not Scope.TOPIC:
        defaults = BrokerConfig.for_tests(**settings).topic_defaults
        name = _topic_key_of(key.name)
        settings = {name: str(defaults.text_of(name))}
    if "compression" in key.name:
        settings["compression.type"] = key.name.split(".")[1]
    usual = {"cleanup.policy": "compact,delete", "segment.ms": "500", "delete.retention.ms": "500"}
    usual |= {"min.cleanable.dirty.ratio": "0", "retention.ms": "60000"}
    with closing(World(usual | settings)) as world:
        world.produce("abc", producer=IDEMPOTENT)
        world.produce("aB", producer=TRANSACTIONAL[0])
        world.end_transaction(TRANSACTIONAL[0], is_commit=True)
        world.replicate()
        world.read()
        world.restart(1, "stop")
        check_deadlines(world, "now")


def _topic_key_of(name: str) -> str:
    """The key of topics whose default a key of brokers sets, in any unit; empty if none."""
    in_ms = name.replace(".hours", ".ms").replace(".minutes", ".ms")
    return next((key for key, synonym in BROKER_SYNONYMS.items() if synonym == in_ms), "")


def try_on_simulated_brokers(key: ConfigKey, value: str, directory: Path) -> None:
    own = {key.name: value} if key.scope is Scope.GROUP else {}
    settings = {name.replace("_", "."): text for name, text in SETTINGS.items()}
    settings["offsets.retention.check.interval.ms"] = "500"
    settings["transaction.remove.expired.transaction.cleanup.interval.ms"] = "500"
    settings |= {} if own else {key.name: value}
    clients: type[Scenario] = copies.Copies
    if "share" in key.name:
        clients = shares.Shares
    elif key.name.startswith(("group.", "consumer.", "offset")):
        clients = groups.Groups

    class Briefly(clients):  # type: ignore[valid-type,misc]  # one of three
        def start(self) -> None:
            for group in (shares.GROUP, *groups.PROTOCOLS) if own else ():
                self.world.controllers.configure(ResourceType.GROUP, group, own)
            super().start()

        async def judge(self) -> None:
            await asyncio.sleep(2.5)
            self.world.check()
            assert all(broker.is_up for broker in self.world.brokers.values())

    async def main(world: ForgivingWorld) -> None:
        world.settings = settings
        await world.run(Briefly(world), FaultProfile, 0)

    loop.run(0, lambda made: main(ForgivingWorld(made)))


def try_on_a_real_node(key: ConfigKey, value: str, directory: Path) -> None:
    lines = {"transaction.state.log.replication.factor": "1", "transaction.state.log.min.isr": "1"}
    lines |= {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
    lines[key.name] = value
    message = NOT_STARTING.get((key.name, value), "")
    with SecuredNode(directory) as node:
        if key.name == "node.id":
            lines["controller.quorum.voters"] = f"{value}@{node.quorum}"
        node.add_properties(*(f"{name}={text}" for name, text in lines.items()))
        node.start()
        until(lambda: not node.is_running() or "unfenced" in node.log(), "the start")
        if (key.name, value) in REFUSING:
            _is_served(node, timeout_s=1)
        elif not message:
            assert _is_served(node, PROCESSES_S), node.log()
        status = node.stop()
    log = node.log()
    assert "Traceback" not in log
    assert message in log
    assert status == (1 if message else 0), log


def _is_served(node: SecuredNode, timeout_s: float) -> bool:
    """Whether a transaction with a record for a new topic commits, and a group gets the record."""
    settings = node.confluent("OAUTHBEARER", "admin")
    producer = Producer({**settings, "transactional.id": "extreme", "retry.backoff.ms": 10})
    consumer = Consumer({**settings, "group.id": "extreme", "auto.offset.reset": "earliest"})
    try:
        producer.poll(0)  # For the token.
        producer.init_transactions(timeout_s)
        producer.begin_transaction()
        producer.produce("new", b"value")
        producer.commit_transaction(timeout_s)
        consumer.subscribe(["new"])
        message = consumer.poll(timeout_s)
        return message is not None and message.value() == b"value"
    except KafkaException:
        return False
    finally:
        producer.purge()
        consumer.close()


Trial = Callable[[ConfigKey, str, Path], None]


def _trial_of(key: ConfigKey) -> Trial:
    if key.scope is Scope.TOPIC or _topic_key_of(key.name):
        return try_on_replicas
    is_simulated = key.name.startswith(SIMULATED) and not key.name.endswith(OF_NEW_TOPICS)
    if key.scope is Scope.GROUP or is_simulated:
        return try_on_simulated_brokers
    return try_on_a_real_node


def _marks_of(index: int, trial: Trial) -> list[pytest.MarkDecorator]:
    marks = []
    if trial is try_on_a_real_node:
        marks.append(pytest.mark.process)
    if trial is not try_on_replicas and index % IN_CI:
        marks.append(pytest.mark.long)
    return marks


CASES = [
    (key, str(value), _trial_of(key))
    for table in (TOPIC_KEYS, GROUP_KEYS, ALL_KEYS)
    for key in table.values()
    if key.kind in (Kind.INT, Kind.LONG, Kind.DOUBLE)
    and key.effect
    and key.scope is not Scope.CONTROLLER
    for value in key.bounds
]


@pytest.mark.usefixtures("no_logs")
@pytest.mark.parametrize(
    ("key", "value", "trial"),
    [
        pytest.param(
            key,
            value,
            trial,
            id=f"{trial.__name__}-{key.scope.value}-{key.name}={value}",
            marks=_marks_of(index, trial),
        )
        for index, (key, value, trial) in enumerate(CASES)
    ],
)
def test_an_extreme_value(key: ConfigKey, value: str, trial: Trial, tmp_path: Path) -> None:
    trial(key, value, tmp_path)
