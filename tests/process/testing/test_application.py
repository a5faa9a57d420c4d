"""The code under test as a process: `kafka.application`."""

import asyncio
import os
import select
import subprocess
import sys
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm_tools.local_cluster.processes.application import RESTARTS_MAX, ApplicationProcess
from klamm_tools.testing import Cluster
from tests.child_process import child_process
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.process

HOLDS_A_TRANSACTION = """
import os, uuid
from confluent_kafka import Consumer, Producer

servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
consumer = Consumer({**servers, "group.id": "shop", "group.protocol": os.environ["PROTOCOL"]})
consumer.subscribe(["orders"], on_assign=lambda *_: print("assigned"))
producer = Producer({**servers, "transactional.id": str(uuid.uuid4())})
producer.init_transactions()
producer.begin_transaction()
producer.produce("orders", "never committed")
producer.flush()
print("written")
while True:
    consumer.poll(0.05)
"""


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_killed_application_leaves_its_group_and_its_transaction_is_aborted(
    kafka: Cluster, protocol: str
) -> None:
    kafka.create_topic("orders")
    command = [sys.executable, "-c", HOLDS_A_TRANSACTION]
    with kafka.application(command, env={"PROTOCOL": protocol}) as shop:
        kafka.until(lambda: "assigned" in shop.output and "written" in shop.output)
        kafka.produce("orders", "after it")
        assert (kafka.group("shop").members, kafka.records("orders")) == (1, [])
        shop.kill()
        assert not shop.is_running
        kafka.until(lambda: kafka.group("shop").members == 0)
        kafka.until(lambda: kafka.records("orders") == ["after it"])
        shop.start()
        kafka.until(lambda: shop.output.count("assigned") == 2)
    assert "killed" in kafka.timeline()


def test_an_application_that_fails_is_started_again_a_few_times(kafka: Cluster) -> None:
    failing = kafka.application("sh -c 'echo $BOOTSTRAP_SERVERS; exit 3'")
    done = kafka.application("echo done")
    kafka.until(lambda: not failing.is_running and not done.is_running)
    first = kafka.bootstrap_servers.partition(",")[0]
    assert (failing.output.split(), done.output) == ([first] * (RESTARTS_MAX + 1), "done\n")
    assert "exited on its own with status 3" in kafka.timeline()


def test_sigterm_reaches_the_children_and_a_reset_kills_all(kafka: Cluster, tmp_path: Path) -> None:
    child = "trap 'echo stopped; exit' TERM; echo $$; sleep 1000 & wait"
    shop = kafka.application(["sh", "-c", 'trap : TERM; sh -c "$0"', child], cwd=tmp_path)
    kafka.until(lambda: shop.output)
    shop.stop()
    assert shop.output.split()[-1] == "stopped"
    other = kafka.application("sh -c 'echo $$; exec sleep 1000'")
    kafka.until(lambda: other.output)
    kafka.reset()
    with pytest.raises(ProcessLookupError):
        os.kill(int(other.output), 0)


def test_a_child_may_finish_its_work_when_sigterm_has_ended_its_parent(kafka: Cluster) -> None:
    # The child goes on only when its parent is gone, as with `npm start`.
    last_work = "while kill -0 $PPID; do sleep 0.01; done; sleep 0.05; echo committed; exit"
    child = f"trap '{last_work}' TERM; echo ready; while :; do sleep 0.01; done"
    shop = kafka.application(["sh", "-c", 'sh -c "$0"; :', child])
    kafka.until(lambda: shop.output)
    shop.stop()
    assert shop.output.split()[-1] == "committed"


async def test_starts_at_the_same_time_make_one_process() -> None:
    shop = ApplicationProcess(["sleep", "5"], os.environ, Path(), lambda: asyncio.sleep(0))
    try:
        await asyncio.gather(shop.start(), shop.start(), shop.start())
        assert [what for _, what in shop.events] == ["application sleep 5 started"]
    finally:
        await shop.close()


def test_a_program_that_does_not_exist_is_named(kafka: Cluster) -> None:
    with pytest.raises(StartError, match=r"no-such-program failed to start\. No such file"):
        kafka.application("no-such-program")


KILLED_TEST = """
import os, signal
from klamm_tools.testing import Cluster

with Cluster() as kafka:
    shop = kafka.application("sh -c 'echo ready; exec sleep 1000 > pipe'")
    kafka.until(lambda: shop.output)
    input()
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_an_application_does_not_outlive_a_test_that_is_killed(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    command = [sys.executable, "-c", KILLED_TEST]
    variables = {**os.environ, "TMPDIR": str(tmp_path)}
    with (
        child_process(command, cwd=tmp_path, env=variables, stdin=subprocess.PIPE) as test,
        (tmp_path / "pipe").open() as pipe,
    ):
        test.communicate(b"\n", DEADLINE_S)
        closing = select.poll()
        closing.register(pipe)
        assert closing.poll(DEADLINE_S * 1_000), "its end of the pipe is closed"
