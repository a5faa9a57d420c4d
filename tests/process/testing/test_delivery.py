"""How the time of a commit determines what an application processes again after it was killed.

at least once    it processes a record, then commits: some records are processed again, none is lost
at most once     it commits, then processes the record: some are lost, none is processed again
"""

import json
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.child_process import child_process
from tests.deadline import PROCESSES_S, until
from tests.process.running import Running

pytestmark = [pytest.mark.process, pytest.mark.kills]

RECORDS = 300
KILLS = 3
PAUSE_S = 0.005
"""Between two looks at what is handled: the time of a few records."""

APPLICATION = """
import json, sys
from confluent_kafka import Consumer
cluster, topic, path, commits_first = sys.argv[1:]
consumer = Consumer({
    **json.loads(cluster),
    "group.id": topic,
    "group.instance.id": "the only one",  # To get its partitions at once after a restart.
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
})
consumer.subscribe([topic])
with open(path, "a", buffering=1) as handled:
    while True:
        message = consumer.poll(1)
        if message is None or message.error():
            continue
        steps = [
            lambda: print(message.value().decode(), file=handled),
            lambda: consumer.commit(message, asynchronous=False),
        ]
        for step in reversed(steps) if commits_first == "True" else steps:
            step()
"""


def handled(path: Path) -> list[int]:
    return [int(word) for word in path.read_text().split()] if path.exists() else []


def has_reached(application: subprocess.Popen[bytes], path: Path, count: int) -> bool:
    assert application.poll() is None, "the application has ended by itself"
    return max(handled(path), default=0) >= count - 1


@pytest.mark.parametrize("commits_first", [False, True], ids=["at least once", "at most once"])
def test_what_a_killed_application_processes_again(
    cluster: Running, commits_first: bool, tmp_path: Path
) -> None:
    topic = f"payments-{commits_first}"
    path = tmp_path / "handled"
    cluster.fresh_topic(topic, 1)
    producer = Producer({**cluster.client_settings})
    for value in range(RECORDS):
        producer.produce(topic, str(value))
    assert producer.flush(PROCESSES_S) == 0
    arguments = (json.dumps(cluster.client_settings), topic, str(path), str(commits_first))
    for life in range(KILLS + 1):
        goal = (life + 1) * RECORDS // (KILLS + 1) if life < KILLS else RECORDS
        with child_process([sys.executable, "-c", APPLICATION, *arguments]) as application:
            until(partial(has_reached, application, path, goal), f"record {goal}", every_s=PAUSE_S)
            application.kill()
    values = handled(path)
    again = len(values) - len(set(values))
    missing = set(range(RECORDS)) - set(values)
    assert again == 0 if commits_first else not missing
    assert again <= KILLS, "more than one record was processed twice for each kill"
    assert len(missing) <= KILLS, "more than one record was lost for each kill"
