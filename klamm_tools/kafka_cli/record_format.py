"""Formats records for the console consumers like Kafka's `DefaultMessageFormatter`."""

import struct
from collections.abc import Callable, Mapping

from confluent_kafka import Message

from klamm_tools.admin_client.librdkafka import headers_of
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.line_reader import is_true

FORMATTERS = (
    "DefaultMessageFormatter",
    "LoggingMessageFormatter",
    "NoOpMessageFormatter",
    "OffsetsMessageFormatter",
)
"""The Java classes of Kafka's that this module replaces. The first two print the same output."""

_PRINTED = ("timestamp", "partition", "offset", "delivery", "epoch", "headers", "key", "value")
PROPERTIES = (
    *(f"print.{name}" for name in _PRINTED),
    *(f"{name}.separator" for name in ("key", "line", "headers")),
    "null.literal",
    *(f"{name}.deserializer" for name in ("key", "value", "headers")),
)
"""The properties of the first two formatters. The others have none."""

_DESERIALIZER_PACKAGE = "org.apache.kafka.common.serialization."
_EXCEPTION = "org.apache.kafka.common.errors.SerializationException: "
"""Kafka's tool prints it before these messages."""
_TIMESTAMP_TYPES = {1: b"CreateTime:", 2: b"LogAppendTime:"}

Deserializer = Callable[[bytes], bytes]
Column = Callable[[Message], bytes]


def formatter(class_name: str, properties: Mapping[str, str]) -> Column:
    """A function that returns the lines for a record. It raises ToolError if a deserializer cannot
    read the record.

    Args:
        class_name: The name of the Java class.
        properties: See PROPERTIES.

    Raises:
        ToolError: The Java class is not supported.
    """
    name = class_name.rpartition(".")[2]
    if name not in FORMATTERS:
        raise _unsupported(class_name)
    if name == "OffsetsMessageFormatter":
        from klamm_tools.kafka_cli.offsets_format import line_of

        return line_of
    columns = [] if name == "NoOpMessageFormatter" else _columns(properties)
    if not columns:
        return lambda _message: b""
    separator = properties.get("key.separator", "\t").encode()
    end = properties.get("line.separator", "\n").encode()
    if len(columns) == 1:
        (column,) = columns
        return lambda message: column(message) + end
    return lambda message: separator.join([column(message) for column in columns]) + end


def _columns(properties: Mapping[str, str]) -> list[Column]:
    null = properties.get("null.literal", "null").encode()

    def text_of(part_name: str) -> Callable[[bytes | None], bytes]:
        deserialize = _deserializer(properties.get(f"{part_name}.deserializer"))
        return lambda value: null if value is None else deserialize(value)

    key = text_of("key")
    value = text_of("value")
    header = text_of("headers")
    headers_separator = properties.get("headers.separator", ",").encode()

    def headers(message: Message) -> bytes:
        pairs = headers_of(message)
        if pairs is None:
            return b"UNREADABLE_HEADERS"
        if not pairs:
            return b"NO_HEADERS"
        return headers_separator.join([name.encode() + b":" + header(text) for name, text in pairs])

    columns: dict[str, Column] = {
        "timestamp": _timestamp,
        "partition": lambda message: f"Partition:{message.partition()}".encode(),
        "offset": lambda message: f"Offset:{message.offset()}".encode(),
        "delivery": _delivery,
        # Kafka's own consumers do not know it either.
        "epoch": lambda _message: b"Epoch:NOT_PRESENT",
        "headers": headers,
        "key": lambda message: key(message.key()),
        "value": lambda message: value(message.value()),
    }
    return [
        column
        for name, column in columns.items()
        if is_true(properties.get(f"print.{name}", "true" if name == "value" else "false"))
    ]


def _delivery(message: Message) -> bytes:
    """How often the record was delivered, which only members of share groups know."""
    is_known = hasattr(message, "delivery_count")  # Old versions of confluent-kafka lack it.
    return f"Delivery:{(is_known and message.delivery_count()) or 'NOT_PRESENT'}".encode()


def _timestamp(message: Message) -> bytes:
    kind, timestamp_ms = message.timestamp()
    return b"%s%d" % (_TIMESTAMP_TYPES[kind], timestamp_ms) if kind else b"NO_TIMESTAMP"


def _deserializer(class_name: str | None) -> Deserializer:
    """The equivalent of a deserializer class of Kafka.

    Raises:
        ToolError: The class is not one of Kafka's deserializers for simple types.
    """
    if class_name is None:
        return bytes
    deserializer = _DESERIALIZER_BY_CLASS.get(class_name.removeprefix(_DESERIALIZER_PACKAGE))
    if deserializer is None:
        raise _unsupported(class_name)
    return deserializer


def _unsupported(class_name: str) -> ToolError:
    return ToolError(
        f"{class_name} is not supported by Klamm's console consumers, which cannot load Java "
        "classes."
    )


def _number(name: str, code: str, text_of: Callable[[float], str] = str) -> Deserializer:
    size = struct.calcsize(code)

    def deserialize(value: bytes) -> bytes:
        if len(value) != size:
            raise ToolError(
                f"{_EXCEPTION}Size of data received by {name}Deserializer is not {size}"
            )
        return text_of(*struct.unpack(code, value)).encode()

    return deserialize


def _double(number: float) -> str:
    """A number as Java prints it: 1.0E10 for 1e+10."""
    from decimal import Decimal

    if number != number or number in (float("inf"), float("-inf")):
        return {"nan": "NaN", "inf": "Infinity"}.get(str(number), "-Infinity")
    if number == 0 or PLAIN_MIN <= abs(number) < PLAIN_MAX:
        text = f"{Decimal(repr(number)):f}"
        return text if "." in text else f"{text}.0"
    mantissa, exponent = f"{Decimal(repr(number)).normalize():e}".split("e")
    return f"{mantissa if '.' in mantissa else f'{mantissa}.0'}E{int(exponent)}"


def _float(number: float) -> str:
    """Format a 32-bit float with the fewest digits that distinguish it from all others."""
    from ctypes import c_float

    for digits in range(1, FLOAT_DIGITS_MAX):
        short = float(f"{number:.{digits}g}")
        if c_float(short).value == number:
            return _double(short)
    return _double(number)


def _uuid(value: bytes) -> bytes:
    from uuid import UUID

    try:
        return str(UUID(value.decode())).encode()
    except ValueError as error:
        raise ToolError(f"{_EXCEPTION}Error parsing data into UUID") from error


def _boolean(value: bytes) -> bytes:
    if value not in (b"\0", b"\1"):
        raise ToolError(f"{_EXCEPTION}Unexpected byte received by BooleanDeserializer")
    return b"true" if value == b"\1" else b"false"


PLAIN_MIN = 1e-3
PLAIN_MAX = 1e7
"""Java prints other numbers with an exponent."""
FLOAT_DIGITS_MAX = 10

_DESERIALIZER_BY_CLASS: dict[str, Deserializer] = {
    **dict.fromkeys(
        (f"{name}Deserializer" for name in ("String", "ByteArray", "Bytes", "ByteBuffer")), bytes
    ),
    "ShortDeserializer": _number("Short", ">h"),
    "IntegerDeserializer": _number("Integer", ">i"),
    "LongDeserializer": _number("Long", ">q"),
    "FloatDeserializer": _number("Float", ">f", _float),
    "DoubleDeserializer": _number("Double", ">d", _double),
    "UUIDDeserializer": _uuid,
    "BooleanDeserializer": _boolean,
}
