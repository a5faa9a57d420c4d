"""`klamm reassign`, with one broker in this process.

The others exist only in the metadata, so that a reassignment ends when the test says so.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest

from klamm.common.ids import NO_NODE, NodeId
from klamm.config.throttles import Side
from klamm.metadata.image import PartitionImage
from klamm.metadata.records import (
    BrokerRegistrationChangeRecord,
    PartitionChange,
    PartitionChangeRecord,
    RemoveTopicRecord,
)
from klamm.protocol.messages.metadata import MetadataResponse
from klamm_tools.admin_client import configs
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.cli import reassign
from klamm_tools.cli.app import run
from klamm_tools.cli.debounce import Debouncer
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.one_broker import ME, OneBroker, nodes, write_topic

Command = Callable[[str], Awaitable[tuple[int, str, str]]]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reassign, "POLL_S", (0.0, 0.001))
    monkeypatch.setattr(reassign, "PROPAGATION_S", 0.01)
    monkeypatch.setattr(reassign, "STUCK_S", 0.0)


@pytest.fixture
async def broker(tmp_path: Path) -> AsyncIterator[OneBroker]:
    async with OneBroker(tmp_path, listeners="PLAINTEXT://127.0.0.1:0").serving() as one:
        for node_id in nodes(2, 3, 4):
            one.register(node_id, ("PLAINTEXT", 9092))
        for name in ("orders", "pay"):
            rows = (PartitionImage(number, nodes(1, 2), nodes(1, 2), ME) for number in (0, 1))
            write_topic(one, name, *rows)
        yield one


@pytest.fixture
def go(broker: OneBroker, capsys: pytest.CaptureFixture[str]) -> Command:
    """Run `klamm reassign`. Returns its exit status, output and errors."""

    async def command(line: str) -> tuple[int, str, str]:
        words = ["reassign", *line.split(), "--bootstrap-server", broker.address]
        status = await asyncio.to_thread(run, words)
        return status, *capsys.readouterr()

    return command


def partitions(broker: OneBroker, topic: str) -> list[PartitionImage]:
    found = broker.metadata.image.topics.named(topic)
    assert found is not None
    return list(found.partitions)


def target(partition: PartitionImage) -> tuple[NodeId, ...]:
    """The replicas after the reassignment."""
    return tuple(replica for replica in partition.replicas if replica not in partition.removing)


async def finish(broker: OneBroker, topic: str, replicas: tuple[NodeId, ...] = ()) -> None:
    """End the reassignment of all partitions as soon as they have one: with its replicas, or with
    others."""
    await wait_until(
        lambda: all(partition.is_reassigning for partition in partitions(broker, topic))
    )
    found = broker.metadata.image.topics.named(topic)
    assert found is not None
    changes = []
    for row in found.partitions:
        there = replicas or target(row)
        changes.append(
            PartitionChange(row.partition, there, there[0], there, adding=(), removing=())
        )
    broker.metadata.write(PartitionChangeRecord(topic_id=found.topic_id, changes=tuple(changes)))


async def test_the_command_waits_for_the_end(broker: OneBroker, go: Command) -> None:
    (status, said, told), _ = await asyncio.gather(go("orders --to 3,4"), finish(broker, "orders"))
    assert status == 0, told
    assert [partition.replicas for partition in partitions(broker, "orders")] == [(3, 4), (4, 3)]
    assert said.split()[:6] == ["TOPIC", "PARTITION", "FROM", "TO", "orders", "0"]
    assert told == "Completed 2 of 2 moves.\n"
    assert await go("orders --to 3,4") == (0, "", "There is nothing to move.\n")


async def test_a_partition_gets_exactly_these_replicas(broker: OneBroker, go: Command) -> None:
    assert (await go("orders:1 pay:0 --to 4,2,1 --no-wait"))[0] == 0
    assert [target(row) for row in partitions(broker, "orders")] == [(1, 2), (4, 2, 1)]
    assert [target(row) for row in partitions(broker, "pay")] == [(4, 2, 1), (1, 2)]


async def test_a_broker_is_emptied(broker: OneBroker, go: Command) -> None:
    status, said, _ = await go("--away-from 2 --dry-run -o json")
    moves = json.loads(said)
    assert status == 0
    assert [move["to"] for move in moves] == [[1, 3], [1, 4], [1, 3], [1, 4]]
    assert moves[0] == {"topic": "orders", "partition": 0, "from": [1, 2], "to": [1, 3]}
    assert not any(partition.is_reassigning for partition in partitions(broker, "orders"))


async def test_reassignments_are_listed_and_cancelled(broker: OneBroker, go: Command) -> None:
    assert await go("--list") == (0, "", "No reassignments are in progress.\n")
    assert (await go("orders:0 -r 3 --no-wait"))[0] == 0
    (row,) = json.loads((await go("--list -o json"))[1])
    assert (row["topic"], row["adding_replicas"], row["removing_replicas"]) == ("orders", [3], [])
    status, said, _ = await go("--cancel")
    assert (status, said.split()[-4:]) == (0, ["orders", "0", "1,2", "1,2"])
    assert partitions(broker, "orders")[0].replicas == (1, 2)


async def test_a_reassignment_continues_after_the_timeout(go: Command) -> None:
    status, _, told = await go("orders --to 1,3 --wait-timeout 0.1")
    assert status == 1
    assert "2 of 2 moves did not complete within 0.1 s; broker-3 has 2 partitions to copy." in told
    assert "Moves continue in the background" in told
    assert await go("orders --to 1,3 --no-wait") == (0, "", "2 moves are already in progress.\n")


async def test_partitions_that_another_user_reassigns(broker: OneBroker, go: Command) -> None:
    elsewhere = finish(broker, "orders", nodes(1, 4))
    (status, _, told), _ = await asyncio.gather(go("orders --to 1,3"), elsewhere)
    assert status == 1
    assert "orders-0 is on [1, 4]: someone else has moved it." in told


def delete(broker: OneBroker, topic: str) -> None:
    found = broker.metadata.image.topics.named(topic)
    assert found is not None
    broker.metadata.write(RemoveTopicRecord(topic_id=found.topic_id))


async def test_the_wait_survives_the_deletion_of_a_topic(broker: OneBroker, go: Command) -> None:
    """The new topic of the same name is on other brokers than the command has chosen."""

    async def recreate_one_and_finish_the_other() -> None:
        await wait_until(
            lambda: all(partition.is_reassigning for partition in partitions(broker, "pay"))
        )
        delete(broker, "pay")
        write_topic(broker, "pay", PartitionImage(0, nodes(1, 2), nodes(1, 2), ME))
        await finish(broker, "orders")

    (status, _, told), _ = await asyncio.gather(go("--to 3,4"), recreate_one_and_finish_the_other())
    assert status == 0, told
    assert "Stopped waiting for deleted topics: pay.\n" in told
    assert partitions(broker, "pay")[0].replicas == (1, 2)


def fence(broker: OneBroker, node_id: int) -> None:
    registered = broker.metadata.image.brokers[NodeId(node_id)]
    broker.metadata.write(
        BrokerRegistrationChangeRecord(
            broker_id=registered.broker_id, broker_epoch=registered.broker_epoch, fenced=True
        )
    )


def moving(
    number: int, replicas: tuple[int, ...], isr: tuple[int, ...], adding: int
) -> PartitionImage:
    """A partition that is leaving the last of its replicas. `adding` counts the first ones."""
    leader = NodeId(isr[0]) if isr else NO_NODE
    ids = nodes(*replicas)
    return PartitionImage(number, ids, nodes(*isr), leader, adding=ids[:adding], removing=ids[-1:])


@pytest.mark.parametrize(
    ("partition", "reason"),
    [
        (moving(0, (4, 2), isr=(2,), adding=1), "broker-4 must be in sync first, but is not"),
        (moving(0, (3, 4, 2), isr=(2, 3), adding=0), "broker-4 must be in sync first, but is not"),
        (moving(0, (3, 2), isr=(2,), adding=0), "no replica is removed until all the remaining"),
        (moving(0, (3, 4), isr=(), adding=1), "there is no leader to copy from"),
        (moving(0, (3, 4), isr=(3,), adding=1), "the new replicas are in sync, but as in Kafka"),
        (moving(0, (3, 4, 2), isr=(2,), adding=1), None),
    ],
)
async def test_the_list_says_why_a_move_is_stuck(
    broker: OneBroker, go: Command, partition: PartitionImage, reason: str | None
) -> None:
    fence(broker, 4)
    write_topic(broker, "stuck", partition)
    _, _, message = await go("--list")
    (row,) = json.loads((await go("--list -o json"))[1])
    if reason is None:
        assert (message, row["stuck_reason"]) == ("", None)
    else:
        assert row["stuck_reason"].startswith(reason)
        assert message == f"stuck-0 cannot finish moving: {row['stuck_reason']}\n"


async def test_a_move_that_completes_while_it_is_listed_is_not_called_stuck(
    broker: OneBroker, go: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (await go("orders --to 3,4 --no-wait"))[0] == 0
    loop = asyncio.get_running_loop()
    metadata = KafkaClient.metadata

    async def metadata_after_the_end(client: KafkaClient) -> MetadataResponse:
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(finish(broker, "orders"), loop))
        return await metadata(client)

    monkeypatch.setattr(KafkaClient, "metadata", metadata_after_the_end)
    assert await go("--list") == (0, "", "No reassignments are in progress.\n")


async def test_a_plan_that_cannot_finish_comes_with_a_warning(
    broker: OneBroker, go: Command
) -> None:
    fence(broker, 4)
    write_topic(broker, "lost", PartitionImage(0, nodes(4), (), NO_NODE))
    _, _, message = await go("--away-from 4 --dry-run")
    assert message.startswith("lost-0 cannot finish moving: there is no leader to copy from.")
    assert (await go("orders -r 1 --dry-run"))[2] == ""


def test_only_a_lasting_condition_is_reported_and_only_once() -> None:
    lasting = Debouncer[str](3.0)
    observations = [(0, "ab"), (2, "a"), (3, "ab"), (5, "ab"), (6, "b"), (7, "ab"), (10, "ab")]
    reports = {now_s: lasting.observe(conditions, now_s) for now_s, conditions in observations}
    assert reports == {0: [], 2: [], 3: ["a"], 5: [], 6: ["b"], 7: [], 10: ["a"]}


async def test_a_throttle_skips_a_topic_that_was_just_deleted(broker: OneBroker) -> None:
    key = Side.LEADER.replicas_key
    client = KafkaClient(broker.address, DEADLINE_S)
    with closing(client):
        await configs.set_on_topics(client, {"gone": {key: "0:1"}, "pay": {key: "0:1"}})
        found = await configs.describe_topics(client, ["gone", "pay"], [key], if_exists=True)
    assert {topic: rows[0].value for topic, rows in found.items()} == {"pay": "0:1"}


async def test_invalid_arguments_are_refused(broker: OneBroker, go: Command) -> None:
    for line, status, why in (
        ("", 2, "one of --to"),
        ("--to 1 --list", 2, "one of --to"),
        ("--to 1 --throttle off", 2, "cannot be combined"),
        ("--cancel --throttle 1MB", 2, "cannot be combined"),
        ("orders:0 --throttle off", 2, "not single partitions"),
        *(
            (f"--to 1,3 --throttle={rate}", 2, "--throttle must be `off`, or between 1 and")
            for rate in ("", "0", "-1", "0.5", "fast", "10Mb", "10i", "nan", "9999999999GB")
        ),
        ("--to one", 2, "broker ids"),
        ("--to 1,1", 2, "twice"),
        ("orders:x --to 1", 2, "TOPIC:PARTITION"),
        ("none --to 1", 1, "Topic none does not exist"),
        ("orders:2 --to 1", 1, "no partition 2; its partitions are 0 to 1"),
        ("orders:1 --to 5", 1, "broker-5 is not available"),
    ):
        code, _, told = await go(line)
        assert (code, why in " ".join(told.split())) == (status, True), told
    assert not any(partition.is_reassigning for partition in partitions(broker, "orders"))
