"""The types and functions that the modules in `messages/` use to declare their wire format.

A message is a dataclass. Each annotation gives the field's wire type, and `wire` specifies anything
else, such as the versions that include the field:

    @message
    class FetchPartition:
        partition: Int32 = 0                                   every version, default 0
        log_start_offset: Int64 = wire("5+", default=-1)       from version 5 on
        topic: String = wire("0-12", default="")               up to version 12
        rack: String | None = None                             nullable in every version
        topics: list[Topic] | None = array("0+", nullable="1+")  nullable from version 1 on
        cluster_id: String | None = wire("12+", default=None, tag=0)   a tagged field (KIP-482)

A field that a version does not have is not written, and has its default when read. Defaults are
Kafka's, except that an omitted tagged struct is None, and not a struct of defaults. Messages are
not frozen: they live for one request, and readers fill them in place, which takes a third of the
time.

Source: https://kafka.apache.org/protocol, KIP-482 for tagged fields and compact lengths.
"""

import dataclasses
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, Any, TypeVar, dataclass_transform
from uuid import UUID

from klamm.storage.files import FileSlice

_Message = TypeVar("_Message")

FIRST_OWN_TAG = 100
"""Tagged fields from this tag on are Klamm's own. Kafka numbers its tags from 0, and skips unknown
ones (KIP-482)."""

ZERO_UUID = UUID(int=0)
"""Kafka's value for a missing id."""


STRING_BYTES_MAX = 0x7FFF
"""Limit for a string in UTF-8. Non-compact lengths are an int16, and Kafka has the same limit for
compact ones."""


class Kind(Enum):
    """How a value is encoded. For types with a fixed size, the value is the format for `struct`."""

    BOOL = "?"
    INT8 = "b"
    INT16 = "h"
    UINT16 = "H"
    INT32 = "i"
    INT64 = "q"
    FLOAT64 = "d"
    UUID = "16s"
    STRING = "string"
    BYTES = "bytes"
    RECORDS = "records"
    STRUCT = "struct"


Bool = Annotated[bool, Kind.BOOL]
Int8 = Annotated[int, Kind.INT8]
Int16 = Annotated[int, Kind.INT16]
UInt16 = Annotated[int, Kind.UINT16]
Int32 = Annotated[int, Kind.INT32]
Int64 = Annotated[int, Kind.INT64]
Float64 = Annotated[float, Kind.FLOAT64]
Uuid = Annotated[UUID, Kind.UUID]
String = Annotated[str, Kind.STRING]
Bytes = Annotated[bytes, Kind.BYTES]
"""Copied from the frame, so that it stays valid."""

Buffer = bytes | bytearray | memoryview
"""Bytes that are sent unchanged."""

Outgoing = Buffer | FileSlice
"""A part of a response: bytes, or a range of a file."""

Records = Annotated[memoryview | bytes, Kind.RECORDS]
"""Consecutive record batches. When read, a view of the frame, valid until the frame's buffer is
reused. When written, they are not copied."""

RecordsOut = Annotated[
    memoryview | bytes | FileSlice | tuple[memoryview | bytes, ...], Kind.RECORDS
]
"""As `Records`, but may also be written from a file, or from several buffers."""

ALL_VERSIONS = "0+"


@dataclass(frozen=True, slots=True)
class Versions:
    """An inclusive range of an API's versions, in Kafka's spelling: `4+`, `0-12`, `7`, `none`."""

    first: int
    last: int

    def __contains__(self, version: int) -> bool:
        return self.first <= version <= self.last

    def __str__(self) -> str:
        return f"{self.first}-{self.last}"

    @classmethod
    def parse(cls, text: str) -> "Versions":
        if text == "none":
            return NO_VERSIONS
        if text.endswith("+"):
            return cls(int(text[:-1]), VERSION_MAX)
        first, _, last = text.partition("-")
        return cls(int(first), int(last or first))


VERSION_MAX = 0x7FFF
"""A version is an int16."""

NO_VERSIONS = Versions(VERSION_MAX + 1, VERSION_MAX)


@dataclass(frozen=True, slots=True, kw_only=True)
class Wire:
    """What a field's annotation does not say."""

    versions: Versions
    nullable: Versions | None
    """None: in every version, if the annotation has `| None`."""
    tag: int | None
    """The tag of a tagged field. Such fields are optional."""
    is_null_empty: bool = False
    """In versions in which this string is not nullable, null is written as the empty string."""


WIRE = "wire"
"""The key of `Wire` in a dataclass field's metadata."""


@dataclass_transform(kw_only_default=True)
def message(cls: type[_Message]) -> type[_Message]:
    """Like `dataclass(slots=True, kw_only=True)`, which compiles three methods and a docstring for
    each class, but twice as fast. A broker creates some 300 of these classes at startup."""
    cls.__doc__ = cls.__doc__ or cls.__name__
    cls.__eq__ = _is_equal  # type: ignore[method-assign]  # As dataclasses do.
    cls.__repr__ = _represent  # type: ignore[method-assign]
    return dataclass(slots=True, kw_only=True, eq=False, repr=False)(cls)


def _is_equal(self: object, other: object) -> bool:
    return type(self) is type(other) and _values(self) == _values(other)


def _represent(self: object) -> str:
    fields = ", ".join(f"{name}={value!r}" for name, value in _values(self).items())
    return f"{type(self).__name__}({fields})"


def _values(message: object) -> dict[str, object]:
    return {name: getattr(message, name) for name in type(message).__slots__}  # type: ignore[attr-defined]


# Any: the default of a dataclass field may have every type.
def wire(
    versions: str,
    *,
    default: Any = dataclasses.MISSING,
    nullable: str | None = None,
    tag: int | None = None,
    is_null_empty: bool = False,
) -> Any:
    """A field that does not exist, or is not nullable or tagged, in every version."""
    spec = dataclasses.replace(_wire(versions, nullable, tag), is_null_empty=is_null_empty)
    return dataclasses.field(default=default, metadata={WIRE: spec})


def array(
    versions: str = ALL_VERSIONS, *, nullable: str | None = None, tag: int | None = None
) -> Any:
    """An array that is empty by default. If the default is null, use `wire(…, default=None)`."""
    return dataclasses.field(default_factory=list, metadata={WIRE: _wire(versions, nullable, tag)})


def struct(kind: type[object], versions: str = ALL_VERSIONS) -> Any:
    """An untagged struct with the struct's own defaults."""
    return dataclasses.field(default_factory=kind, metadata={WIRE: _wire(versions, None, None)})


def _wire(versions: str, nullable: str | None, tag: int | None) -> Wire:
    return Wire(
        versions=Versions.parse(versions),
        nullable=None if nullable is None else Versions.parse(nullable),
        tag=tag,
    )
