"""Converts between bytes and messages, for every API and version in `api`.

    decode_request(ApiKey.FETCH, 12, body) ─▶ messages.fetch.FetchRequest
    encode_response(ApiKey.FETCH, 12, FetchResponse(…)) ─▶ [buffer, buffer, …]

Brokers need both directions: they answer requests, and their replica fetchers send them. Readers
and writers are generated when they are first used, which takes a millisecond, and cached.
"""

from importlib import import_module
from typing import Any

from klamm.protocol.api import API_KEYS
from klamm.protocol.errors import (
    MalformedFrameError,
    UnsupportedVersionError,
    UnwritableMessageError,
)
from klamm.protocol.layout import StructLayout, layout_of
from klamm.protocol.reader import (
    ELEMENTS_MAX,
    READ_ERRORS,
    Reader,
    TooManyElementsError,
    compile_reader,
)
from klamm.protocol.schema import Buffer, Outgoing
from klamm.protocol.writer import WRITE_ERRORS, Writer, compile_writer

CONTROL_BYTES_MAX = 8 * 1024 * 1024
"""Limit for messages without records. A fetch of 200,000 partitions is smaller."""

_readers: dict[tuple[int, int, str], tuple[Reader, int]] = {}
_traced_readers: dict[tuple[int, int, str], Reader] = {}
_writers: dict[tuple[int, int, str], Writer] = {}

REQUEST = "Request"
RESPONSE = "Response"

NO_LIMIT = 0x7FFFFFFF
"""The largest size of a frame, which is an int32. The listener has its own limit."""


# Any: the class of the message depends on the key.
def decode_request(
    api_key: int, api_version: int, body: memoryview, elements_max: int = ELEMENTS_MAX
) -> Any:
    """Decode the body of a request, as leniently as Kafka does (see `reader`).

    Records are views into `body`; all other values are copied.

    Raises:
        TooManyElementsError: Its arrays have more than `elements_max` elements.
        MalformedFrameError: The body is not a valid request of this API and version.
        UnsupportedVersionError: The API or version is unknown.
    """
    return _decode(api_key, api_version, REQUEST, body, elements_max)


def decode_response(api_key: int, api_version: int, body: memoryview) -> Any:
    """Decode the body of a response. As `decode_request`, but strictly."""
    return _decode(api_key, api_version, RESPONSE, body, ELEMENTS_MAX)


def encode_request(api_key: int, api_version: int, message: object) -> list[Buffer]:
    """Encode the body of a request. Returns buffers to be sent one after the other.

    Large records are not copied, but returned as buffers of their own.

    Raises:
        UnwritableMessageError: This version cannot encode a value of the message.
        UnsupportedVersionError: The API or version is unknown.
    """
    return _encode(api_key, api_version, REQUEST, message)


def encode_response(api_key: int, api_version: int, message: object) -> list[Outgoing]:
    """Encode the body of a response. As `encode_request`."""
    return _encode(api_key, api_version, RESPONSE, message)


def message_class(api_key: int, direction: str) -> type:
    """The dataclass of an API's messages; `direction` is REQUEST or RESPONSE.

    The module is imported only now, since a broker needs about half of them.
    """
    api = API_KEYS[api_key]
    module = import_module(f"klamm.protocol.messages.{api.name.lower()}")
    cls: type = getattr(module, api.title + direction)
    return cls


def message_layout(api_key: int, api_version: int, direction: str) -> StructLayout:
    """The fields of a message in one version.

    Raises:
        UnsupportedVersionError: The API or version is unknown.
    """
    api = API_KEYS.get(api_key)
    if api is None or api_version not in api.versions:
        raise UnsupportedVersionError(api_key, api_version)
    return layout_of(message_class(api_key, direction), api_version, api.is_flexible(api_version))


def _decode(
    api_key: int, api_version: int, direction: str, body: memoryview, elements_max: int
) -> Any:
    key = (api_key, api_version, direction)
    reader, bytes_max = _readers.get(key) or _make_reader(key)
    if len(body) > bytes_max:
        raise MalformedFrameError(
            f"{_describe(*key)}: {len(body)} bytes exceed the limit of {bytes_max}"
        )
    try:
        return reader(body, [], elements_max)
    except READ_ERRORS as error:
        if isinstance(error, TooManyElementsError) and elements_max < ELEMENTS_MAX:
            raise
        reason = str(error)
    # Outside of `except`: otherwise the traceback would keep the body in memory.
    raise MalformedFrameError(f"{_describe(*key)}: {_explain(key, body, reason)}")


def _encode(api_key: int, api_version: int, direction: str, message: object) -> list[Any]:
    key = (api_key, api_version, direction)
    writer = _writers.get(key) or _make_writer(key)
    try:
        return writer(message)
    except WRITE_ERRORS as error:
        raise UnwritableMessageError(f"{_describe(*key)}: {error}") from error


def _make_reader(key: tuple[int, int, str]) -> tuple[Reader, int]:
    layout = message_layout(*key)
    bytes_max = NO_LIMIT if layout.has_records else CONTROL_BYTES_MAX
    reader = compile_reader(layout, _describe(*key), from_client=key[2] == REQUEST)
    made = _readers[key] = (reader, bytes_max)
    return made


def _make_writer(key: tuple[int, int, str]) -> Writer:
    made = _writers[key] = compile_writer(message_layout(*key), _describe(*key))
    return made


def _explain(key: tuple[int, int, str], body: memoryview, reason: str) -> str:
    """Decode the message again, with a slower reader that knows the name of the current field."""
    traced = _traced_readers.get(key)
    if traced is None:
        layout = message_layout(*key)
        traced = _traced_readers[key] = compile_reader(
            layout, _describe(*key), traced=True, from_client=key[2] == REQUEST
        )
    at = [""]
    try:
        traced(body, at, ELEMENTS_MAX)
    except READ_ERRORS as error:
        reason = str(error)
    return f"{at[0]}: {reason}"


def _describe(api_key: int, api_version: int, direction: str) -> str:
    return f"{API_KEYS[api_key].title}{direction} version {api_version}"
