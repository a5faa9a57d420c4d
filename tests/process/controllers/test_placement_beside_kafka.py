"""Leaders and replicas are spread at least as evenly as by Apache Kafka's StripedReplicaPlacer.

Both place at random, so each topic is placed many times, with fixed seeds, and the means are
compared. Needs Java and Kafka's jars (`make kafka-jars`); skipped without them.
"""

import json
import random
import subprocess
from collections import Counter
from collections.abc import Iterable, Sequence
from statistics import mean, variance

import pytest

from controller.plan.placement import UsableBroker, place
from klamm.common.ids import NodeId
from tests.deadline import PROCESSES_S
from tests.process.server import JARS
from tests.process.toolchains import needs_java

pytestmark = [pytest.mark.process, pytest.mark.system, needs_java]

CLUSTERS = [(3, 1), (4, 1), (7, 1), (3, 3), (4, 4), (4, 2), (6, 2), (6, 3), (8, 4), (9, 3)]
"""Numbers of brokers and of racks. One rack is the same as none."""

TOPICS = [
    (brokers, racks, replicas, partitions)
    for brokers, racks in CLUSTERS
    for replicas in (1, 2, 3)
    for partitions in (2, brokers - 1, brokers, brokers + 2, 2 * brokers, 50)
]
TIMES = 100

STANDARD_ERRORS = 4
"""How much worse a mean may be by chance. With two replicas, both are often equally good."""


def spread(counted: Iterable[int], brokers: Iterable[int]) -> int:
    """The difference between the broker that occurs most often, and the rarest one."""
    counts = Counter(counted)
    each = [counts[broker] for broker in brokers]
    return max(each) - min(each)


def spreads(topic: Sequence[Sequence[int]], count: int) -> dict[str, int]:
    brokers = set(range(count))

    def leaders_without(lost: int) -> list[int]:
        return [broker for replicas in topic for broker in [b for b in replicas if b != lost][:1]]

    return {
        "leaders": spread((replicas[0] for replicas in topic), brokers),
        "replicas": spread((broker for replicas in topic for broker in replicas), brokers),
        "leaders after the worst loss of a broker": max(
            spread(leaders_without(lost), brokers - {lost}) for lost in brokers
        ),
    }


def test_placement_is_at_least_as_even_as_kafkas() -> None:
    asked = "".join(TIMES * (" ".join(map(str, topic)) + "\n") for topic in TOPICS)
    command = ["java", "-cp", f"{JARS}/*", "tests/java/Placement.java"]
    by_kafka = iter(
        subprocess.check_output(command, input=asked, text=True, timeout=PROCESSES_S).splitlines()
    )
    draw = random.Random(1).randrange
    worse = []
    for count, racks, replicas, partitions in TOPICS:
        brokers = [
            UsableBroker(broker_id=NodeId(number), rack=f"r{number % racks}", fenced=False)
            for number in range(count)
        ]
        ours = [spreads(place(brokers, partitions, replicas, draw), count) for _ in range(TIMES)]
        theirs = [spreads(json.loads(next(by_kafka)), count) for _ in range(TIMES)]
        for what in ours[0]:
            more = [our[what] - their[what] for our, their in zip(ours, theirs, strict=True)]
            if mean(more) > STANDARD_ERRORS * (variance(more) / TIMES) ** 0.5:
                worse.append(f"{what}: {count=} {racks=} {replicas=} {partitions=}")
    assert worse == []
