"""The config keys for replication quotas (KIP-73), which tools write and brokers read.

Each broker has a rate, and each topic lists the replicas that the rate applies to.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from typing import NamedTuple, Self

from klamm.config.keys import KeyFactory, KeyTable, Scope, list_members, table

_throttle = KeyFactory(Scope.BROKER)

THROTTLES: KeyTable = table(
    _throttle.long(
        "leader.replication.throttled.rate",
        None,
        "The maximum total rate, in bytes per second, at which the broker sends to out-of-sync "
        "followers of the partitions listed in leader.replication.throttled.replicas. 0 counts as "
        "1.",
    ),
    _throttle.long(
        "follower.replication.throttled.rate",
        None,
        "The maximum total rate, in bytes per second, at which the broker fetches for its "
        "out-of-sync replicas that are listed in follower.replication.throttled.replicas. 0 "
        "counts as 1.",
    ),
    KeyFactory(Scope.BROKER, effect=False).long(
        "replica.alter.log.dirs.io.max.bytes.per.second", None, "A broker has one log directory."
    ),
)
"""Keys that can only be set while brokers run. Kafka's tools set them when they move replicas."""

_ALL = ("*",)
_REPLICA = re.compile(r"(\d{1,4300}):(\d{1,4300})")
"""A partition and a broker id. Python's `int` rejects numbers with more digits."""
_REPLICAS = re.compile(f"(?:{_REPLICA.pattern},)*+")


class Side(Enum):
    """Whether a quota limits what a broker sends, or what it fetches."""

    LEADER = "leader"
    FOLLOWER = "follower"

    @property
    def rate_key(self) -> str:
        return f"{self.value}.replication.throttled.rate"

    @property
    def replicas_key(self) -> str:
        return f"{self.value}.replication.throttled.replicas"


REPLICAS_KEYS = frozenset(side.replicas_key for side in Side)
"""The topic keys that list throttled replicas."""


class ThrottledReplicas(NamedTuple):
    """The value of a topic's `….throttled.replicas`."""

    pairs: frozenset[tuple[int, int]] = frozenset()
    """Partitions and broker ids."""
    is_all: bool = False

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `*` or `PARTITION:BROKER,…`. Other members are skipped, since they name no replica.

        The longest list takes milliseconds, so do not parse the lists of many topics in one step.
        """
        members = list_members(text)
        replicas = filter(None, map(_REPLICA.fullmatch, members))
        pairs = frozenset((int(replica[1]), int(replica[2])) for replica in replicas)
        return cls(pairs, is_all=members == _ALL)

    @staticmethod
    def is_valid(text: str) -> bool:
        """Whether `parse` would understand every member of the list."""
        members = list_members(text)
        return members == _ALL or _REPLICAS.fullmatch(",".join((*members, ""))) is not None

    def includes(self, partition: int, broker_id: int) -> bool:
        return self.is_all or (partition, broker_id) in self.pairs

    def __str__(self) -> str:
        if self.is_all:
            return "*"
        return ",".join(f"{partition}:{broker_id}" for partition, broker_id in sorted(self.pairs))


def rate_of(side: Side, *configs: Mapping[str, str]) -> int | None:
    """The rate in bytes per second, from the first of these brokers' configs that has one."""
    for config in configs:
        with suppress(KeyError, ValueError):
            return THROTTLES[side.rate_key].parse_integer(config[side.rate_key])
    return None
