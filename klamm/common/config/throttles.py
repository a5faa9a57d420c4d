"""The config keys for replication quotas (KIP-73), which tools write and brokers read.

Each broker has a rate, and each topic lists the replicas that the rate applies to.
"""

from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from typing import NamedTuple, Self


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


class ThrottledReplicas(NamedTuple):
    """The value of a topic's `….throttled.replicas`."""

    pairs: frozenset[tuple[int, int]] = frozenset()
    """Partitions and broker ids."""
    is_all: bool = False

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `*` or `PARTITION:BROKER,…`. Other entries are skipped: values are checked when
        they are set, perhaps by another version."""
        pairs = set()
        for entry in text.split(","):
            with suppress(ValueError):
                partition, broker_id = map(int, entry.split(":"))
                pairs.add((partition, broker_id))
        return cls(frozenset(pairs), is_all=text.strip() == "*")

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
            return int(config[side.rate_key])
    return None
