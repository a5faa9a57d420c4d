"""`klamm sweep`, as tests in other languages use it."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from klamm_tools.cli.app import INTERRUPTED
from klamm_tools.sweep.command import Programs, run_once, running_cluster
from klamm_tools.sweep.runs import ApplicationRun, Run
from klamm_tools.sweep.search import Attempt
from tests.child_process import child_process
from tests.deadline import PROCESSES_S, until

pytestmark = pytest.mark.process

PATIENT = """
import runpy
from klamm_tools.sweep import search, watch

search.RUN_S = watch.SWEEP_READ_S = 300.0  # No run with a fault is meant to reach a time limit.
runpy.run_module("klamm_tools.cli", run_name="__main__")
"""
SWEEP = (sys.executable, "-m", "klamm_tools.cli", "sweep")

SHOP = """
import os, urllib.request
from confluent_kafka import Consumer, Producer, TopicPartition

urllib.request.urlopen(urllib.request.Request(os.environ["KLAMM"] + "/api/reset", method="POST"))
servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
producer = Producer(servers)
producer.produce("orders", "two pears")
producer.flush()
consumer = Consumer({**servers, "group.id": "test"})
orders = consumer.get_watermark_offsets(TopicPartition("orders", 0))
assert orders == (0, 1), orders
"""

COMMITS_FIRST = """
import os
from confluent_kafka import Consumer, Producer

print(os.getpid(), file=open("pids", "a"), flush=True)
servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
producer = Producer(servers)
consumer = Consumer({**servers, "group.id": "copy", "auto.offset.reset": "earliest"})
consumer.subscribe(["orders"])
while (order := consumer.poll()) is not None:
    consumer.commit(order, asynchronous=False)
    producer.produce("copies", order.value())
    producer.flush()
"""

CHECK = """
import json, os, time, urllib.request
from confluent_kafka import Consumer, Producer, TopicPartition

def call(path, body=None):
    data, headers = json.dumps(body).encode(), {"content-type": "application/json"}
    urllib.request.urlopen(urllib.request.Request(os.environ["KLAMM"] + path, data, headers))

servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "client.id": "klamm-test"}
producer = Producer(servers)
producer.produce("orders", "two pears")
producer.flush()
while not os.path.exists("pids") or len(open("pids").read().split()) < 2:
    time.sleep(0.02)  # Polls for the application's second start; the test has a timeout.
call("/api/wait", {"group": "copy", "members": 1, "lag_max": 0})
call("/api/groups/copy/rebalance")
call("/api/applications/1/stop")
consumer = Consumer({**servers, "group.id": "test"})
copies = consumer.get_watermark_offsets(TopicPartition("copies", 0))
assert copies == (0, 1), copies
"""

HANGS = ("sh", "-c", "sleep 1000 & echo $! > child; wait")


def run(
    directory: Path, *words: str, status: int, sweep: Sequence[str] = SWEEP
) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        [*sweep, *words],
        cwd=directory,
        env={**os.environ, "TMPDIR": str(directory)},
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert done.returncode == status, done.stdout + done.stderr
    assert [path.name for path in directory.glob("klamm-*")] == [], "the cluster is closed"
    return done


def running(*pids: int) -> str:
    """Which of these processes run. One that has ended may remain as a zombie for a while."""
    ids = ",".join(map(str, pids))
    told = subprocess.run(
        ["ps", "-o", "stat=,pid=,args=", "-p", ids], capture_output=True, text=True
    )
    return "\n".join(line for line in told.stdout.splitlines() if not line.startswith("Z"))


def test_it_finds_the_lost_response_and_repeats_it(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    command = ("--", sys.executable, "shop.py")
    options = ("-o", "json", "--only", "response lost", "--exactly-once", "--timeout", "300")
    patient = (sys.executable, "-c", PATIENT, "sweep")
    found = json.loads(run(tmp_path, *options, *command, status=1, sweep=patient).stdout)
    assert (found["unfinished"], found["done"]) == ("", 1)
    [finding] = found["findings"]
    assert finding["what"] == "the response to the 1st Produce for orders is lost"
    assert finding["error"] == "exit status 1: AssertionError: (0, 2)"
    again = run(tmp_path, "--fault", json.dumps(finding["fault"]), *command, status=1)
    assert "AssertionError: (0, 2)" in again.stderr
    assert re.search("fault at broker-.: Produce: response lost", again.stderr)


def test_it_kills_an_application(tmp_path: Path) -> None:
    (tmp_path / "copy_orders.py").write_text(COMMITS_FIRST)
    (tmp_path / "check.py").write_text(CHECK)
    options = ["--topics", "orders:1:1,copies:1:1", "--brokers", "1", "--base-port", "0"]
    options += ["--application", f"{sys.executable} copy_orders.py"]
    fault = '{"api": "OffsetCommit", "then": "application killed"}'
    done = run(tmp_path, *options, "--fault", fault, "--", sys.executable, "check.py", status=1)
    assert "AssertionError: (0, 0)" in done.stderr
    assert re.search(r"copy_orders.py killed\n(.*\n)*.*copy_orders.py started", done.stderr)
    assert not running(*map(int, (tmp_path / "pids").read_text().split()))


def test_an_application_that_fails_is_named(tmp_path: Path) -> None:
    failing = ("--brokers", "1", "--application", "sh -c 'echo no database; touch ran; exit 3'")
    waits = (
        "until test -e ran && rm ran; do sleep 0.01; done; until test -e ran; do sleep 0.01; done"
    )
    done = run(tmp_path, *failing, "--", "sh", "-c", waits, status=2)
    assert "exited with exit status 3: no database" in done.stdout


def test_a_command_that_hangs_is_ended_with_its_children(tmp_path: Path) -> None:
    done = run(tmp_path, "--brokers", "1", "--timeout", "1", "--", *HANGS, status=2)
    assert done.stdout.endswith("fails without faults: the command was stopped after 1 s\n")
    child = tmp_path / "child"  # On a busy machine, it may have been stopped before it had one.
    assert not running(*map(int, child.read_text().split() if child.exists() else ()))


def test_a_run_ends_when_the_application_is_gone() -> None:
    kept = ApplicationRun("shop")
    attempt = Attempt(None, PROCESSES_S, baseline=[Run(applications=[kept])])
    with running_cluster(1, "", 0) as (kafka, variables):
        result = run_once(Programs(kafka, variables, ["sleep", "1000"], ["true"]), attempt, None)
    assert (
        str(result.error)
        == "the command was stopped because the application had exited and did not come back"
    )
    assert result.applications[0].has_exited


def test_an_interruption_while_the_cluster_starts_is_quiet(tmp_path: Path) -> None:
    with child_process(
        [*SWEEP, "--", "true"],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        until(lambda: any(tmp_path.glob("klamm-*/cluster.json")), "the cluster", every_s=0.01)
        process.send_signal(signal.SIGINT)
        told, complaint = process.communicate(timeout=PROCESSES_S)
    assert (process.returncode, told, complaint) == (INTERRUPTED, "", "")
    assert [path.name for path in tmp_path.glob("klamm-*")] == []


@pytest.mark.parametrize(
    "number",
    [signal.SIGINT, signal.SIGTERM, pytest.param(signal.SIGHUP, marks=pytest.mark.long)],
)
def test_an_interruption_leaves_no_process(tmp_path: Path, number: signal.Signals) -> None:
    os.mkfifo(tmp_path / "child")
    with child_process(
        [*SWEEP, "--brokers", "1", "--", *HANGS],
        cwd=tmp_path,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        child = int((tmp_path / "child").read_text())  # Waits until the command runs.
        [cluster] = [json.loads(path.read_text()) for path in tmp_path.glob("klamm-*/cluster.json")]
        process.send_signal(number)
        told, complaint = process.communicate(timeout=PROCESSES_S)
    assert process.returncode == INTERRUPTED, told + complaint
    assert told.endswith("NOT FINISHED because it was interrupted\n")
    nodes = [node["pid"] for node in (*cluster["controllers"], *cluster["brokers"])]
    assert not running(child, *nodes)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["--", "no-such-program"], "command not found: no-such-program"),
        (["--fault", "{", "--", "true"], "--fault"),
        (["--fault", '{"then": "lost"}', "--", "true"], "unknown value lost"),
        (["--application", "no-such-shop -v", "--", "true"], "command not found: no-such-shop"),
        (["--only", "Metadata", "--", "true"], "unknown value Metadata; choose from Produce"),
        (["--accepted", "none.txt", "--", "true"], "none.txt: No such file"),
        ([], "Missing argument"),
    ],
)
def test_wrong_usage(tmp_path: Path, words: Sequence[str], why: str) -> None:
    assert why in run(tmp_path, *words, status=2).stderr
