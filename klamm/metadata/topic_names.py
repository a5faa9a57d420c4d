"""Validates topic names. Source: Kafka's Topic.validate."""

import re

INTERNAL_TOPICS = frozenset({"__consumer_offsets", "__transaction_state"})

NAME_CHARACTERS_MAX = 249
METADATA_TOPIC = "__cluster_metadata"
"""Kafka's name for the metadata log."""

_LEGAL_NAME = re.compile(r"[a-zA-Z0-9._-]+")


def violation(name: str) -> str | None:
    """Why a topic cannot have this name, or None if it can."""
    if not name:
        return "the name is empty"
    if name in (".", ".."):
        return f"the name must not be {name!r}"
    if len(name) > NAME_CHARACTERS_MAX:
        return f"the name must be at most {NAME_CHARACTERS_MAX} characters, got {len(name)}"
    if not _LEGAL_NAME.fullmatch(name):
        return (
            f"'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' "
            "and '-'"
        )
    return None


def collision_key(name: str) -> str:
    """A key that is equal for names that differ only in '.' and '_'."""
    return name.replace(".", "_")
