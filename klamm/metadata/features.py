"""Defines the feature levels that this version supports, and the effect of each level.

If the log sets a level that a node does not support, the node stops with an error that names the
level, since the node might misread or ignore later records. So a level is raised only if all nodes
support it: brokers report their features when they register, and voters when they are asked.
Source: KIP-584, KIP-778.
"""

from collections.abc import Iterable
from typing import NamedTuple

from klamm.common.data_format import FORMAT, FORMAT_KEY

METADATA_VERSION = "metadata.version"
METADATA_VERSION_MIN = 24
"""The lowest level that this version supports."""

METADATA_VERSION_MAX = 25
"""The highest level that this version supports, and the initial one of a new cluster."""

OPTIONAL_MIN_INSYNC_VERSION = 25
"""From this level on, the cluster-wide `min.insync.replicas` may be unset. A node that supports
only level 24 would then use another minimum than `replication.min_insync`."""

TRANSACTION_VERSION = "transaction.version"
TRANSACTION_VERSION_MAX = 2
"""With level 2, each transaction increments the producer epoch (KIP-890). Clients read this
level."""

MAX_LEVELS = {
    METADATA_VERSION: METADATA_VERSION_MAX,
    TRANSACTION_VERSION: TRANSACTION_VERSION_MAX,
}

ALWAYS_ON = {
    "eligible.leader.replicas.version": 1,
    "group.version": 1,
    "kraft.version": 1,
    "share.version": 2,
}
"""Kafka's features for behaviour that Klamm always has, at Kafka's levels. Clients are told that
they are finalized. Nothing depends on them, so they appear in neither the log nor registrations."""

_MIN_LEVELS = {METADATA_VERSION: METADATA_VERSION_MIN}
"""The lowest level is 1 for all other features."""

RELEASES = {24: "4.0-IV2", 25: "4.0-IV3"}
"""Kafka's names for the levels of metadata.version."""


class SupportedFeature(NamedTuple):
    """The levels of a feature that a node supports, both inclusive."""

    name: str
    min_level: int
    max_level: int


Supported = tuple[SupportedFeature, ...]
"""The features that a node supports."""


def supported() -> Supported:
    """The features that this version supports, by name. One of them is the data format, so that
    nodes of different formats do not form a cluster."""
    known = (
        SupportedFeature(name, _MIN_LEVELS.get(name, 1), level)
        for name, level in MAX_LEVELS.items()
    )
    return tuple(sorted((SupportedFeature(FORMAT_KEY, FORMAT, FORMAT), *known)))


def advertised() -> Supported:
    """The features that are advertised to clients, by name: `supported`, plus those that are always
    on."""
    always_on = (SupportedFeature(name, 1, level) for name, level in ALWAYS_ON.items())
    return tuple(sorted((*supported(), *always_on)))


def why_unsupported(features: Iterable[SupportedFeature], name: str, level: int) -> str | None:
    """Why a node with these features does not support a level, phrased as the end of a sentence, or
    None if it does."""
    for feature in features:
        if feature.name == name:
            if feature.min_level <= level <= feature.max_level:
                return None
            return f"only supports {name} from {feature.min_level} to {feature.max_level}"
    return f"does not support the feature {name}"
