"""Parses the list of topics to create at startup, such as `orders:6:3,events:1:1:compact`.

The syntax matches KAFKA_CREATE_TOPICS in wurstmeister's image: NAME:PARTITIONS:REPLICAS, optionally
followed by :CLEANUP_POLICY. Topics are separated by commas, or by whitespace for the sake of
multi-line YAML. The controllers validate the names.
"""

import re
from dataclasses import dataclass

from klamm.common.request_limits import PARTITIONS_MAX, REPLICAS_MAX, TOPICS_MAX

KEY = "klamm.create.topics"
MIN_BROKERS_KEY = "klamm.create.topics.min.brokers"
_FORM = "NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY]"


@dataclass(frozen=True, slots=True, kw_only=True)
class InitialTopic:
    name: str
    partitions: int
    replicas: int
    cleanup_policy: str | None = None
    """None for the cluster's default."""


def parse_topics(text: str, replicas_max: int = REPLICAS_MAX) -> tuple[InitialTopic, ...]:
    """Read a list of topics.

    Args:
        text: The list.
        replicas_max: How many replicas a topic can have: the number of brokers, if it is known.

    Raises:
        ValueError: An entry is invalid. The message names it, and what is allowed.
    """
    topics = tuple(_topic(entry, replicas_max) for entry in re.split(r"[,\s]+", text) if entry)
    names = [topic.name for topic in topics]
    if duplicates := [name for name in names if names.count(name) > 1]:
        raise ValueError(f"{duplicates[0]} is listed twice")
    if len(topics) > TOPICS_MAX:
        raise ValueError(f"at most {TOPICS_MAX:,} topics are allowed, got {len(topics):,}")
    if (partitions := sum(topic.partitions for topic in topics)) > PARTITIONS_MAX:
        raise ValueError(f"at most {PARTITIONS_MAX:,} partitions are allowed, got {partitions:,}")
    return topics


def _topic(entry: str, replicas_max: int) -> InitialTopic:
    name, *others = entry.split(":")
    if len(others) not in (2, 3):
        raise ValueError(f"{entry} must be {_FORM}")
    policy = others[2] if len(others) == 3 else None
    if policy not in (None, "compact", "delete"):
        raise ValueError(f"{entry}: CLEANUP_POLICY must be compact or delete, got {policy!r}")
    return InitialTopic(
        name=name,
        partitions=_number(entry, "PARTITIONS", others[0], PARTITIONS_MAX),
        replicas=_number(entry, "REPLICAS", others[1], replicas_max),
        cleanup_policy=policy,
    )


def _number(entry: str, what: str, text: str, maximum: int) -> int:
    if not (text.isascii() and text.isdecimal() and 1 <= int(text) <= maximum):
        one_each = ", one per broker" if what == "REPLICAS" and maximum != REPLICAS_MAX else ""
        raise ValueError(
            f"{entry}: {what} must be between 1 and {maximum:,}{one_each}, got {text!r}"
        )
    return int(text)
