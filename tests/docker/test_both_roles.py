"""Three containers with both roles lose the one with the active controller.

With `-s`, each test prints for how long `acks=all` was stopped.
Skipped if there is no Docker engine.
"""

import time
from collections.abc import Callable, Sized
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise

import pytest

from tests.deadline import until
from tests.docker.compose_cluster import create_topic, leaders, producing
from tests.docker.engine import PROJECT, Project, container, docker
from tests.node_logs import open_pings

NODES = (1, 2, 3)
LOOK_EVERY_S = 0.005
FAILURES = {
    "kill": ("kill",),
    "pause": ("pause",),
    "disconnect": ("network", "disconnect", f"{PROJECT}_default"),
}

pytestmark = pytest.mark.docker


def longest_stop_s(acknowledged: Sized, is_over: Callable[[], bool]) -> float:
    """The longest time without an acknowledgement, until `is_over` and for 100 records more."""
    changes = {len(acknowledged): time.monotonic()}

    def has_seen(goal: Callable[[], bool]) -> bool:
        changes.setdefault(len(acknowledged), time.monotonic())
        return goal()

    until(partial(has_seen, is_over), "the failure", LOOK_EVERY_S)
    count = len(acknowledged) + 100
    until(partial(has_seen, lambda: len(acknowledged) > count), "more records", LOOK_EVERY_S)
    return max(later - earlier for earlier, later in pairwise(changes.values()))


@pytest.mark.parametrize("failure", FAILURES)
def test_the_container_of_the_active_controller_is_replaced(
    up: Callable[[str], Project],
    failure: str,
) -> None:
    up("both-roles")
    for node in NODES:
        create_topic(f"led-by-{node}", [*NODES[node - 1 :], *NODES[: node - 1]])
    for node in NODES:  # Its broker has three connections with pings, and its controller two.
        until(partial(has_pings, container(f"kafka-{node}")), "pings")
    lost = leaders("led-by-1", 1)["controller"]
    other = lost % 3 + 1
    name = container(f"kafka-{lost}")
    with producing(f"led-by-{lost}") as moved, producing(f"led-by-{other}") as stayed:
        until(lambda: moved.acknowledged and stayed.acknowledged, "acknowledgements")
        with ThreadPoolExecutor(1) as thread:
            failing = thread.submit(docker, *FAILURES[failure], name)
            stop_s = longest_stop_s(stayed.acknowledged, failing.done)
        failing.result()
        print(f"{failure}: acks=all was stopped for {stop_s:.2f} s")
        assert leaders(f"led-by-{lost}", other)["broker"] != lost
        docker("rm", "--force", "--volumes", name)


def has_pings(name: str) -> bool:
    log = docker("logs", name)
    return open_pings(log) >= 5
