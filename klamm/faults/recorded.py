"""The reports about client requests that brokers send to a test."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RecordedRequest:
    """A request that a broker has handled, for a sweep. Its fields are JSON."""

    api: str
    """Kafka's name of the API."""
    client_id: str
    selectors: Sequence[Mapping[str, object]]
    """The request's partitions, groups and transactional ids that this broker leads or coordinates
    (see `matching.SelectorValues`). Topics are identified by name."""
    is_done: bool
    """Whether the response had no error. For Fetch, whether it contained records, in which case
    `selectors` lists only the partitions of those records."""


@dataclass(frozen=True, slots=True)
class ReadStart:
    """A client begins to read a partition at this offset, or seeks back to it. Its fields are
    JSON."""

    client_id: str
    topic: str
    partition: int
    offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AffectedPartition:
    """The records or offset that a request affected by a fault would write to one partition. Its
    fields are JSON."""

    then: str
    """The fault's outcome; see `Fault.then`."""
    client_id: str
    topic: str
    partition: int
    offset: int
    """For a commit, the offset to commit. For Produce, the log end offset before the request."""
    group: str = ""
    """The id of the group that commits. Empty for Produce."""
    batch: str = ""
    """The records of Produce, in base64."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedRecords:
    """Consecutive records that were delivered to a share group but are not finished yet. Its fields
    are JSON."""

    topic: str
    partition: int
    first: int
    last: int
    state: str
    """Kafka's name of the records' state: `acquired`, `available`, or `archiving`."""
    deliveries: int
    client_id: str = ""
    """The client id of the member that has acquired the records."""
    is_stored: bool = False
    """Whether the state comes from the group's coordinator. Such a state is used only if the
    partition's leader reports no records."""
