"""Assignors of the consumer protocol: each partition has one reader, which subscribes to its
topic."""

from itertools import chain
from random import Random
from uuid import UUID

import pytest

from broker.groups.assignors import (
    ASSIGNORS,
    NO_PARTITIONS,
    Partitions,
    Subscriber,
    assign_range,
    assign_uniform,
)

A, B, C = (UUID(int=number) for number in (1, 2, 3))


def members(owned: dict[str, Partitions] | None = None, **topics: str) -> dict[str, Subscriber]:
    """Members from a text such as one="AB": member `one` reads the topics A and B."""
    known = {"A": A, "B": B, "C": C}
    return {
        name: Subscriber(
            frozenset(known[name] for name in read), (owned or {}).get(name, NO_PARTITIONS)
        )
        for name, read in topics.items()
    }


def sizes(given: dict[str, Partitions]) -> dict[str, int]:
    return {name: len(partitions) for name, partitions in given.items()}


@pytest.mark.parametrize("assignor", ASSIGNORS)
def test_each_partition_is_assigned_to_one_subscriber(assignor: str) -> None:
    for seed in range(300):
        rng = Random(seed)
        topics = {uuid: rng.randint(1, 9) for uuid in (A, B, C)}
        given: dict[str, Partitions] = {}
        for _ in range(3):
            read = {f"m{at}": "".join(rng.sample("ABC", rng.randint(0, 3))) for at in range(5)}
            readers = members(given, **dict(rng.sample(sorted(read.items()), rng.randint(1, 5))))
            given = ASSIGNORS[assignor](readers, topics)
            assert given.keys() == readers.keys()
            handed = sorted(chain.from_iterable(given.values()))
            wanted = frozenset[UUID]().union(*(reader.topics for reader in readers.values()))
            assert handed == [(uuid, at) for uuid in sorted(wanted) for at in range(topics[uuid])]
            for name, partitions in given.items():
                assert {topic for topic, _ in partitions} <= readers[name].topics
            if len({reader.topics for reader in readers.values()}) == 1 and assignor == "uniform":
                assert max(sizes(given).values()) - min(sizes(given).values()) <= 1


def test_the_uniform_assignor_moves_few_partitions() -> None:
    topics = {A: 10, B: 2}
    first = assign_uniform(members(one="AB", two="AB", three="AB"), topics)
    assert sizes(first) == {"one": 4, "two": 4, "three": 4}
    second = assign_uniform(members(first, one="AB", two="AB", three="AB", four="AB"), topics)
    assert sizes(second) == {"one": 3, "two": 3, "three": 3, "four": 3}
    for name, partitions in first.items():
        assert second[name] <= partitions
    third = assign_uniform(members(second, one="AB", two="AB"), topics)
    for name in third:
        assert second[name] <= third[name]


def test_a_member_with_few_topics_gets_its_share_of_them() -> None:
    given = assign_uniform(members(one="A", two="AB"), {A: 4, B: 4})
    assert sizes(given) == {"one": 4, "two": 4}


def test_the_range_assignor_gives_the_same_partitions_of_each_topic() -> None:
    given = assign_range(members(x="AB", y="AB"), {A: 3, B: 3})
    assert given["x"] == {(A, 0), (A, 1), (B, 0), (B, 1)}
    assert given["y"] == {(A, 2), (B, 2)}
