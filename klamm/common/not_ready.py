"""The reasons that `/readyz` reports, each with a message and a machine-readable code."""

from enum import StrEnum
from typing import NamedTuple


class WaitReason(StrEnum):
    """What an unready node is waiting for. The values appear in the JSON of `/readyz`."""

    ADMINISTRATOR = "administrator"
    """A controller is running, but needs a command to become a voter."""
    REPLICATION = "replication"
    """A broker serves clients, but has not been in sync since it started."""
    LOGS = "logs"
    """A broker is opening and checking its logs. The text shows its progress."""
    OTHER = "other"


class NotReady(NamedTuple):
    text: str
    waits_for: WaitReason = WaitReason.OTHER
