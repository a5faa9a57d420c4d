"""Generates the function that reads one message in one version.

For `FetchPartition` of version 9, within its loop:

    s7 = new(FetchPartition)
    s7.last_fetched_epoch = -1
    …
    s7.partition, s7.current_leader_epoch, s7.fetch_offset, s7.log_start_offset, \
        s7.partition_max_bytes = unpack_from_iiqqi(data, pos)
    pos += 28

`struct` and indexing raise an error when they read past the end, but slicing does not, so each
length is first checked against the remaining bytes. Before an array is allocated, its count is
checked against the number of minimum-size elements that could fit. Memory use is therefore bounded
by the frame size, and time is also bounded by ELEMENTS_MAX.

Client requests are parsed as leniently as Kafka parses them, because client authors never notice
mistakes that Kafka accepts. For example, librdkafka sends trailing bytes after several requests.
Responses and files are parsed strictly.

                                                  from a client      otherwise
    bytes after the end                           ignored            refused
    a string that is not UTF-8                    has U+FFFD         refused
    a length or presence marker below -1          is null            refused
    a presence marker of 0, or above 1            is present         refused
    tags that are out of order, or repeated       the last counts    refused
    a known tag whose declared length is wrong    its value counts   refused

For speed, a reader does not track which field it is reading. After an error, a slower tracing
reader decodes the message again to name the invalid field.
"""

import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Any
from uuid import UUID

from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.layout import FIXED_KINDS, DefaultFactory, FieldLayout, StructLayout
from klamm.protocol.schema import STRING_BYTES_MAX, Buffer, Kind
from klamm.protocol.source import Source, UnpackRun
from klamm.protocol.varint import (
    TAGGED_FIELD_BYTES_MIN,
    finish_uvarint,
    read_uvarint,
    skip_tagged_fields,
)

ELEMENTS_MAX = 200_000
"""The limit on the structs, strings and tagged fields in all arrays of one message. In a request,
numbers count too. Each element takes half a microsecond and up to a hundred bytes of memory, yet
may occupy only two bytes of a frame."""

UUIDS_CACHED_MAX = 4_096


class TooManyElementsError(MalformedFrameError):
    """The arrays of a message have more elements than the caller of the reader allows."""


READ_ERRORS = (MalformedFrameError, IndexError, struct.error, UnicodeDecodeError)
"""All exceptions that a generated reader raises for invalid data."""

Reader = Callable[[memoryview, list[str], int], Any]
"""Reads a whole body with at most that many elements in its arrays. A traced reader writes the name
of the current field to the list."""


@lru_cache(maxsize=UUIDS_CACHED_MAX)
def uuid_of(raw: bytes) -> UUID:
    """Cached, because topic ids are often repeated, and creating a UUID is slow."""
    return UUID(bytes=raw)


def repaired_string(data: Buffer) -> str:
    """Decode a client's string that is not UTF-8, with U+FFFD in place of the invalid bytes.

    Raises:
        MalformedFrameError: That makes it too long for a response or a record.
    """
    text = str(data, "utf-8", "replace")
    if len(text.encode()) > STRING_BYTES_MAX:
        raise MalformedFrameError(
            f"the string is not UTF-8, and would exceed {STRING_BYTES_MAX} bytes if it were"
        )
    return text


def compile_reader(
    layout: StructLayout, description: str, *, traced: bool = False, from_client: bool = False
) -> Reader:
    """Generate a reader. It returns a complete message, or raises one of READ_ERRORS.

    With `from_client`, the reader accepts whatever Kafka accepts (see above), and the numbers in
    arrays count as elements, because a request may ask for something about each one, such as a
    partition's offset.
    """
    generator = _ReaderGenerator(layout, traced, from_client)
    reader: Reader = generator.compile(description)
    return reader


class _ReaderGenerator:
    def __init__(self, layout: StructLayout, traced: bool, from_client: bool) -> None:
        self._layout = layout
        self._traced = traced
        self._from_client = from_client
        self._source = Source()
        self._run = UnpackRun(self._source)
        self._source.namespace |= {
            "new": object.__new__,
            "bad": MalformedFrameError,
            "too_many": TooManyElementsError,
            "uuid_of": uuid_of,
            "repaired_string": repaired_string,
            "finish_uvarint": finish_uvarint,
            "read_uvarint": read_uvarint,
            "skip_tagged_fields": skip_tagged_fields,
            "unpack_from": struct.unpack_from,
        }

    def compile(self, description: str) -> Any:
        source = self._source
        if not self._layout.has_records:
            # Indexing and slicing bytes is twice as fast as a memoryview, and the copy is small.
            source.line("data = bytes(data)")
        source.line("size = len(data)")
        source.line("pos = 0")
        source.line("left = elements_max")
        message = self._struct(self._layout, "")
        self._run.flush()
        self._trace("the end")
        self._refuse_if_strict("pos != size", "{size - pos} trailing bytes after the message")
        source.line(f"return {message}")
        return source.compile("read", "data, at, elements_max", description)

    def _trace(self, path: str) -> None:
        if self._traced:
            self._run.flush()
            self._source.line(f"at[0] = {path!r}")

    def _refuse_if_strict(self, condition: str, reason: str) -> None:
        """A check that Kafka does not make. `reason` is the text of an f-string."""
        if not self._from_client:
            with self._source.block(f"if {condition}:"):
                self._source.line(f"raise bad(f'{reason}')")

    # Structs and fields.

    def _struct(self, layout: StructLayout, path: str) -> str:
        """Read a struct; the last run may be left open. Returns the name that holds it."""
        source = self._source
        var = source.name("s")
        cls = layout.cls.__name__
        assert source.namespace.setdefault(cls, layout.cls) is layout.cls, f"two of name {cls}"
        source.line(f"{var} = new({cls})")
        tagged = [(field.name, field.default) for field in layout.tagged]
        for name, default in (*layout.absent, *tagged):
            source.line(f"{var}.{name} = {self._default(default)}")
        for field in layout.fields:
            self._field(field, var, f"{path}.{field.name}" if path else field.name, layout)
        if layout.is_flexible:
            self._tags(layout, var, path)
        return var

    def _default(self, default: object) -> str:
        match default:
            case DefaultFactory():
                make = default.make
                return "[]" if make is list else f"{self._source.constant('make', make)}()"
            case None | bool() | int() | str() | bytes():
                return repr(default)
            case _:
                return self._source.constant("default", default)

    def _field(self, field: FieldLayout, var: str, path: str, layout: StructLayout) -> None:
        self._trace(path)
        target = f"{var}.{field.name}"
        if field.is_array:
            self._array(field, target, path, layout)
        else:
            self._value(field, target, path, layout)

    def _value(self, field: FieldLayout, target: str, path: str, layout: StructLayout) -> None:
        """Read one value into `target`, an attribute or a local name."""
        match field.kind:
            case Kind.UUID:
                raw = self._source.name("raw")
                self._run.add(raw, "16s", f"{target} = uuid_of({raw})")
            case Kind.STRING | Kind.BYTES | Kind.RECORDS:
                self._sized(field, target, layout)
            case Kind.STRUCT:
                self._nested(field, target, path)
            case kind:
                assert kind in FIXED_KINDS
                self._run.add(target, kind.value)

    def _nested(self, field: FieldLayout, target: str, path: str) -> None:
        assert field.struct is not None
        if not field.is_nullable:
            var = self._struct(field.struct, path)
            self._source.line(f"{target} = {var}")
            return
        present = self._source.name("n")
        self._run.add(present, "b")
        self._run.flush()
        self._refuse_if_strict(
            f"{present} not in (-1, 1)",
            f"invalid presence marker {{{present}}} for a nullable struct",
        )
        with self._source.block(f"if {present} >= 0:"):
            var = self._struct(field.struct, path)
            self._run.flush()
            self._source.line(f"{target} = {var}")
        with self._source.block("else:"):
            self._source.line(f"{target} = None")

    def _length(self, is_flexible: bool, classic: str, limit: int | None = None) -> str:
        """Read a length or count of at most `limit`; -1 is null. Returns the name that holds it."""
        n = self._source.name("n")
        if not is_flexible:
            self._run.add(n, classic)
            self._run.flush()
            return n
        self._run.add(n, "B")
        self._run.flush()
        with self._source.block(f"if {n} > 127:"):
            self._source.line(f"{n}, pos = finish_uvarint(data, {n}, pos)")
            if limit is not None:
                with self._source.block(f"if {n} > {limit + 1}:"):
                    self._source.line(
                        f"raise bad(f'length {{{n} - 1}} exceeds the limit of {limit}')"
                    )
        self._source.line(f"{n} -= 1")
        return n

    def _refuse_null(self, field: FieldLayout, target: str, n: str) -> None:
        """The branch for a length below 0: null, or refused."""
        with self._source.block(f"if {n} < 0:"):
            if field.is_nullable:
                self._refuse_if_strict(f"{n} != -1", f"invalid length {{{n}}}")
                self._source.line(f"{target} = None")
            else:
                self._source.line(f"raise bad(f'invalid length {{{n}}}: null is not allowed')")

    def _sized(self, field: FieldLayout, target: str, layout: StructLayout) -> None:
        source = self._source
        is_string = field.kind is Kind.STRING
        limit = STRING_BYTES_MAX if is_string else None
        n = self._length(layout.is_flexible, "h" if is_string else "i", limit)
        self._refuse_null(field, target, n)
        with source.block("else:"):
            source.line(f"end = pos + {n}")
            with source.block("if end > size:"):
                source.line(
                    f"raise bad(f'length {{{n}}} exceeds the {{size - pos}} remaining bytes')"
                )
            match field.kind:
                case Kind.STRING if self._from_client:
                    with source.block("try:"):
                        source.line(f"{target} = str(data[pos:end], 'utf-8')")
                    with source.block("except UnicodeDecodeError:"):
                        source.line(f"{target} = repaired_string(data[pos:end])")
                case Kind.STRING:
                    source.line(f"{target} = str(data[pos:end], 'utf-8')")
                case Kind.BYTES:
                    source.line(f"{target} = bytes(data[pos:end])")
                case _:
                    source.line(f"{target} = data[pos:end]")
            source.line("pos = end")

    def _array(self, field: FieldLayout, target: str, path: str, layout: StructLayout) -> None:
        source = self._source
        n = self._length(layout.is_flexible, "i")
        self._refuse_null(field, target, n)
        min_bytes = field.element.min_bytes(layout.is_flexible)
        with source.block("else:"):
            with source.block(f"if {n} * {min_bytes} > size - pos:"):
                source.line(
                    f"raise bad(f'{{{n}}} elements cannot fit in the {{size - pos}} remaining "
                    "bytes')"
                )
            if field.kind in FIXED_KINDS:
                if self._from_client:
                    self._count_elements(n)
                source.line(
                    f"{target} = list(unpack_from(f'>{{{n}}}{field.kind.value}', data, pos))"
                )
                source.line(f"pos += {n} * {min_bytes}")
                return
            self._count_elements(n)
            items = source.name("items")
            item = source.name("item")
            source.line(f"{items} = []")
            with source.block(f"for _ in range({n}):"):
                if field.kind is Kind.STRUCT:
                    assert field.struct is not None
                    item = self._struct(field.struct, f"{path}[]")
                else:
                    self._value(field.element, item, path, layout)
                self._run.flush()
                source.line(f"{items}.append({item})")
            source.line(f"{target} = {items}")

    def _count_elements(self, count: str) -> None:
        self._source.line(f"left -= {count}")
        with self._source.block("if left < 0:"):
            self._source.line("raise too_many(f'more than {elements_max} elements in one message')")

    # Tagged fields (KIP-482).

    def _tags(self, layout: StructLayout, var: str, path: str) -> None:
        source = self._source
        self._trace(f"{path} tags".lstrip())
        count = source.name("tags")
        self._run.add(count, "B")
        self._run.flush()
        with source.block(f"if {count}:"):
            with source.block(f"if {count} > 127:"):
                source.line(f"{count}, pos = finish_uvarint(data, {count}, pos)")
            self._count_elements(count)
            if not layout.tagged:
                in_order = not self._from_client
                source.line(f"pos = skip_tagged_fields(data, {count}, pos, in_order={in_order})")
                return
            with source.block(f"if {count} * {TAGGED_FIELD_BYTES_MIN} > size - pos:"):
                source.line(
                    f"raise bad(f'{{{count}}} tagged fields cannot fit in {{size - pos}} bytes')"
                )
            tag = source.name("tag")
            last = source.name("last")
            stop = source.name("stop")
            source.line(f"{last} = -1")
            with source.block(f"for _ in range({count}):"):
                source.line(f"{tag}, pos = read_uvarint(data, pos)")
                source.line(f"{stop}, pos = read_uvarint(data, pos)")
                source.line(f"{stop} += pos")
                self._refuse_if_strict(f"{tag} <= {last}", f"tag {{{tag}}} follows tag {{{last}}}")
                with source.block(f"if {stop} > size:"):
                    source.line(f"raise bad(f'tag {{{tag}}} is longer than the remaining bytes')")
                source.line(f"{last} = {tag}")
                self._known_tags(layout, var, path, tag, stop)

    def _known_tags(self, layout: StructLayout, var: str, path: str, tag: str, stop: str) -> None:
        source = self._source
        word = "if"
        for field in layout.tagged:
            with source.block(f"{word} {tag} == {field.tag}:"):
                self._field(field, var, f"{path}.{field.name}".lstrip("."), layout)
                self._run.flush()
                self._refuse_if_strict(
                    f"pos != {stop}", f"tag {{{tag}}} does not match its declared length"
                )
            word = "elif"
        with source.block("else:"):
            source.line(f"pos = {stop}")
