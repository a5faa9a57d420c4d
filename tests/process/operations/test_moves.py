"""Partitions are reassigned while a producer and a consumer use them.

There are four brokers and three replicas. One broker is emptied while its replacement is dead.
Stuck moves are finished by following the command's advice.
Other moves are throttled, by both commands; `tests/sim/brokers/throttles.py` checks the rates.
"""

import json
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from klamm.metadata.moves import Broker, Constraints, Move, Partition, plan
from klamm_tools.cli import reassign as reassign_command
from klamm_tools.cli.app import run
from tests.child_process import child_process
from tests.deadline import PROCESSES_S
from tests.process.commands import kafka_command, klamm, run_kafka_command
from tests.process.running import Running, running
from tests.process.shared_cluster import shared
from tests.process.workload import Placed, Settings, Workload, check, placed

pytestmark = [pytest.mark.process, pytest.mark.kills]

TOPIC = "moving"
PARTITIONS = 4
GO_ON = 4 * PARTITIONS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """A cluster with one more broker than there are replicas."""
    with running(tmp_path_factory.mktemp("moves") / "dir", brokers=4) as started, shared(started):
        yield started


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", brokers=4) as started:
        yield started


class Reader:
    """Reads all records in a thread."""

    def __init__(self, clients: Settings) -> None:
        self.read: list[Placed] = []
        self._consumer = Consumer({**clients, "group.id": "reader"})
        self._consumer.assign(
            [TopicPartition(TOPIC, number, OFFSET_BEGINNING) for number in range(4)]
        )
        self._upto: int | None = None
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def finish(self, count: int) -> list[Placed]:
        """Wait until `count` records were read. Returns all that were."""
        self._upto = count
        self._thread.join(PROCESSES_S)
        assert not self._thread.is_alive(), f"{len(self.read)} of {count} records were read"
        return self.read

    def close(self) -> None:
        self._closing.set()
        self._thread.join(PROCESSES_S)
        self._consumer.close()

    def _run(self) -> None:
        while not self._closing.is_set() and (self._upto is None or len(self.read) < self._upto):
            for message in self._consumer.consume(1_000, timeout=0.1):
                if message.error() is None:
                    self.read.append(placed(message))


def reassign(cluster: Running, *words: str) -> None:
    assert run(["reassign", *words, "--dir", str(cluster.directory)]) == 0


def held_by(cluster: Running) -> set[int]:
    (topic,) = cluster.topics(TOPIC)
    return {broker for partition in topic.partitions for broker in partition.replicas}


def copies(broker: Path) -> list[Path]:
    return list(broker.glob(f"**/{TOPIC}-*"))


@contextmanager
def pause_after_planning(cluster: Running, node: str) -> Iterator[None]:
    """Make `reassign` pause a node after it has planned the moves, and before it starts them.

    If a broker were paused before the command, it might be fenced before the plan is made, and a
    plan gives no replicas to a fenced broker. The controllers accept the moves either way.
    """

    def plan_and_pause(
        partitions: Sequence[Partition], brokers: Iterable[Broker], constraints: Constraints
    ) -> list[Move]:
        moves = plan(partitions, brokers, constraints)
        cluster.pause(node)
        return moves

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reassign_command, "plan", plan_and_pause)
        yield


@pytest.mark.smoke
def test_partitions_leave_a_broker_although_their_new_broker_is_killed(
    own_cluster: Running, cleanup: ExitStack
) -> None:
    own_cluster.fresh_topic(TOPIC, PARTITIONS, min_insync_replicas="2")
    reassign(own_cluster, TOPIC, "--to", "1,2,3")
    reader = cleanup.enter_context(closing(Reader(own_cluster.client_settings)))
    with Workload(own_cluster.client_settings, TOPIC, PARTITIONS) as load:
        load.wait_acknowledged(GO_ON)
        # The new broker must get no records before it is killed.
        with pause_after_planning(own_cluster, "broker-4"):
            reassign(own_cluster, TOPIC, "--away-from", "1", "--no-wait")
        own_cluster.kill("broker-4")
        load.wait_acknowledged(GO_ON)
        assert held_by(own_cluster) == {1, 2, 3, 4}, (
            "the old replicas must stay until the new ones are in sync"
        )
        own_cluster.start_node("broker-4")
        reassign(own_cluster, TOPIC, "--away-from", "1")
        assert held_by(own_cluster) == {2, 3, 4}
        load.wait_acknowledged(GO_ON)
    report = load.report()
    assert report.clean, report
    assert report.failed == []
    seen = check(load.acknowledged, reader.finish(report.read))
    assert seen.clean, seen

    async def deleted() -> bool:
        return not copies(own_cluster.directory / "broker-1")

    own_cluster.wait_for(deleted, "broker 1 to delete its copies", PROCESSES_S)


def fill(cluster: Running, topic: str) -> None:
    """Create a topic with 100 batches of 1 kB in one partition, on broker 1."""
    cluster.fresh_topic(topic, 1, replicas=1)
    reassign(cluster, f"{topic}:0", "--to", "1")
    cluster.produce(topic, *[bytes(1_000)] * 100, batch_num_messages=1)


def throttles(cluster: Running, topic: str) -> set[str]:
    """The configs of replication quotas that are set on the topic, and on any broker."""
    describe = ("kafka-configs", *cluster.command_options("broker-1"), "--describe")
    said = kafka_command(*describe, "--topic", topic)
    said += kafka_command(*describe, "--entity-type", "brokers")
    return {line.split()[0] for line in said.splitlines() if ".throttled." in line}


def throttled(rate: int, to: int) -> set[str]:
    """What `throttles` returns for a move from broker 1."""
    return {
        f"leader.replication.throttled.rate={rate}",
        f"follower.replication.throttled.rate={rate}",
        "leader.replication.throttled.replicas=0:1",
        f"follower.replication.throttled.replicas=0:{to}",
    }


def throttled_bytes(cluster: Running, broker: int, side: str) -> float:
    series = f'broker_replication_throttled_bytes_total{{side="{side}"}}'
    return cluster.metric(f"broker-{broker}", series) or 0.0


def test_a_throttle_outlasts_ctrl_c_and_the_next_command_removes_it(
    cluster: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(cluster, "slow")
    line = ("reassign", "slow:0", "--to", "2", "--dir", str(cluster.directory), "--throttle")
    command = [sys.executable, "-m", "klamm_tools.cli", *line, "1"]
    with child_process(command, stderr=subprocess.PIPE, text=True) as process:
        cluster.until(lambda: throttled_bytes(cluster, 2, "follower"), "a batch", PROCESSES_S)
        process.send_signal(signal.SIGINT)
        _, told = process.communicate(timeout=PROCESSES_S)
    assert process.returncode == 130
    assert told.startswith("The moves continue, and so does their throttle."), told
    assert throttles(cluster, "slow") == throttled(1, to=2)
    assert throttled_bytes(cluster, 2, "follower") < 2_000, "only the first batch is copied"

    monkeypatch.setattr(reassign_command, "POLL_S", (0.1, 0.1))
    monkeypatch.setattr(reassign_command, "REPORT_S", 0.1)
    status, _, told = klamm(*line, "50kB")
    assert status == 0, told
    assert told.endswith("Completed 1 of 1 move.\nThe throttle was removed.\n")
    assert " s left." in told
    assert throttles(cluster, "slow") == set()
    assert throttled_bytes(cluster, 1, "leader") > 90_000


def test_cancel_and_off_remove_a_throttle(cluster: Running) -> None:
    fill(cluster, "undone")
    for words in ("--cancel",), ("undone", "--throttle", "off"):
        reassign(cluster, "undone:0", "--to", "3", "--throttle", "1", "--no-wait")
        cluster.until(lambda: throttles(cluster, "undone") == throttled(1, to=3), "the throttle")
        reassign(cluster, *words)
        cluster.until(lambda: not throttles(cluster, "undone"), "its removal")
    reassign(cluster, "undone:0", "--to", "3")


@contextmanager
def waiting_command(cluster: Running, *words: str) -> Iterator["subprocess.Popen[str]"]:
    """Run `klamm reassign` in the background."""
    line = ("reassign", *words, "--dir", str(cluster.directory), "--wait-timeout", str(PROCESSES_S))
    command = [sys.executable, "-m", "klamm_tools.cli", *line]
    with child_process(command, stderr=subprocess.PIPE, text=True) as process:
        yield process


def read_message(process: "subprocess.Popen[str]", text: str) -> str:
    """Return the command's next message that contains `text`."""
    assert process.stderr is not None
    return next(line for line in process.stderr if text in line)


def test_a_recreated_topic_ends_the_wait_and_keeps_its_own_throttle(cluster: Running) -> None:
    fill(cluster, "recreated")
    with waiting_command(cluster, "recreated:0", "--to", "2", "--throttle", "1") as process:
        cluster.until(
            lambda: cluster.topics("recreated")[0].partitions[0].adding_replicas, "a move"
        )
        process.send_signal(signal.SIGSTOP)  # So that it never sees the topic missing.
        own_list = "leader.replication.throttled.replicas=0:1"
        cluster.delete_topics("recreated")
        cluster.fresh_topic("recreated", 1, leader_replication_throttled_replicas="0:1")
        process.send_signal(signal.SIGCONT)
        _, messages = process.communicate(timeout=PROCESSES_S)
    assert process.returncode == 0, messages
    assert "Stopped waiting for deleted topics: recreated.\nThe throttle was removed." in messages
    cluster.until(lambda: throttles(cluster, "recreated") == {own_list}, "the rates' removal")
    reassign(cluster, "recreated", "--throttle", "off")


def test_the_advice_for_stuck_moves_works(own_cluster: Running) -> None:
    """Broker 2 dies. It is the target of one move, and has the only replica of another topic."""
    cluster = own_cluster
    fill(cluster, "kept")
    cluster.fresh_topic("lost", 1, replicas=1)
    reassign(cluster, "lost:0", "--to", "2")
    reassign(cluster, "kept:0", "--to", "2", "--throttle", "1", "--no-wait")
    cluster.kill("broker-2")
    cluster.wait_fenced(2, PROCESSES_S)

    with waiting_command(cluster, "lost", "--away-from", "2") as process:
        assert "no leader to copy from" in read_message(process, "lost-0 cannot finish")
        election = ("--election-type", "unclean", "--topic", "lost", "--partition", "0")
        kafka_command("kafka-leader-election", *cluster.command_options("broker-1"), *election)
        assert "run the command" in read_message(process, "an unclean election does not complete")
        reassign(cluster, "lost", "--away-from", "2")
        assert process.wait(PROCESSES_S) == 0

    _, _, message = klamm("reassign", "--list", "--dir", str(cluster.directory))
    assert message.startswith("kept-0 cannot finish moving: broker-2 must be in sync first")
    reassign(cluster, "kept", "--away-from", "1", "--throttle", "10MB")
    assert list(cluster.topics("kept")[0].partitions[0].replicas) in ([3], [4])


def test_kafkas_command_throttles_a_move_until_it_is_verified(
    cluster: Running, tmp_path: Path
) -> None:
    fill(cluster, "verified")
    moves = {"version": 1, "partitions": [{"topic": "verified", "partition": 0, "replicas": [4]}]}
    (tmp_path / "plan").write_text(json.dumps(moves))
    command = ("kafka-reassign-partitions", *cluster.command_options("broker-1"))
    line = (*command, "--reassignment-json-file", str(tmp_path / "plan"))
    kafka_command(*line, "--execute", "--throttle", "1")
    cluster.until(lambda: throttled_bytes(cluster, 4, "follower"), "a batch", PROCESSES_S)
    assert "still in progress" in kafka_command(*line, "--verify")
    assert throttles(cluster, "verified") == throttled(1, to=4)
    kafka_command(*line, "--execute", "--additional", "--throttle", "1000000")
    verify = (*line, "--verify", "--preserve-throttles")
    cluster.until(lambda: "is completed" in kafka_command(*verify), "the move", PROCESSES_S)
    assert throttles(cluster, "verified") == throttled(1_000_000, to=4)
    kafka_command(*line, "--verify")
    assert throttles(cluster, "verified") == set()


@pytest.mark.parametrize(
    ("entity", "key", "value"),
    [
        *(("--broker=1", "leader.replication.throttled.rate", rate) for rate in ("fast", "-1")),
        ("--broker-defaults", "follower.replication.throttled.rate", str(2**63)),
        ("--topic=refused", "leader.replication.throttled.replicas", "0"),
        ("--topic=refused", "follower.replication.throttled.replicas", "[0:1,*]"),
    ],
)
def test_a_bad_rate_or_list_is_refused_by_name(
    cluster: Running, entity: str, key: str, value: str
) -> None:
    cluster.fresh_topic("refused", 1)
    command = ("kafka-configs", *cluster.command_options("broker-1"), "--alter")
    status, said, told = run_kafka_command(*command, entity, "--add-config", f"{key}={value}")
    assert status == 1
    assert key in said + told
