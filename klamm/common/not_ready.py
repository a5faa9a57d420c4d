"""The reasons that `/readyz` reports, each with a message and a machine-readable code."""

from enum import StrEnum
from typing import NamedTuple


class Awaited(StrEnum):
    """What a node that is not ready waits for. The values are in the JSON of `/readyz`."""

    ADMINISTRATOR = "administrator"
    """A controller runs, but becomes a voter only by a command."""
    REPLICATION = "replication"
    """A broker serves clients, but has not been in sync since it started."""
    LOGS = "logs"
    """A broker opens and checks its logs. The text says how far it has come."""
    OTHER = "other"


class NotReady(NamedTuple):
    text: str
    waits_for: Awaited = Awaited.OTHER
