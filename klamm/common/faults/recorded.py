"""What brokers tell a test about the requests of clients. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RecordedRequest:
    """A request that a broker has handled, for a sweep. Its fields are JSON."""

    api: str
    """Kafka's name of the API."""
    client_id: str
    places: Sequence[Mapping[str, object]]
    """What it was about, as far as this broker was its leader or coordinator; see
    `matching.Place`. Topics have their names."""
    is_done: bool
    """Whether the response had no error."""


@dataclass(frozen=True, slots=True)
class ReadStart:
    """A client begins to read a partition at this offset, or goes back to it. Its fields are
    JSON."""

    client_id: str
    topic: str
    partition: int
    offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AffectedPartition:
    """What a request was to change in a partition, if a fault has affected it. Its fields are
    JSON."""

    then: str
    """What has happened to the request; see `Fault`."""
    client_id: str
    topic: str
    partition: int
    offset: int
    """The offset that a group was to commit. For Produce, the end of the log before it."""
    group: str = ""
    """Empty for Produce."""
    batch: str = ""
    """The records of Produce, in base64."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedRecords:
    """Consecutive records that a share group was given, and has not finished. Its fields are
    JSON."""

    topic: str
    partition: int
    first: int
    last: int
    state: str
    """Kafka's name: `acquired`, `available`, or `archiving`."""
    deliveries: int
    client_id: str = ""
    """Who has acquired them."""
    is_stored: bool = False
    """Whether this is what the group's coordinator has stored. It counts only if the partition's
    leader does not know more."""
