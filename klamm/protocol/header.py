"""Headers of requests and responses.

    request    size int32 │ api_key int16 │ api_version int16 │ correlation_id int32
               │ client_id nullable string, int16 length always │ tags, if the version is flexible
    response   size int32 │ correlation_id int32 │ tags, if the version is flexible

`size` counts the bytes after it; these are called a frame. The header of an ApiVersions response
never has tags, because the client reads it before it knows which versions the broker supports
(KIP-511). Tags in headers are skipped; Kafka does not define any.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from struct import Struct

from klamm.protocol.api import API_KEYS, ApiKey
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.reader import repaired_string
from klamm.protocol.schema import Buffer, Outgoing
from klamm.protocol.varint import finish_uvarint, skip_tagged_fields

_REQUEST = Struct(">hhih")
_CORRELATION_ID = Struct(">i")
_RESPONSE = Struct(">ii")
_FLEXIBLE_RESPONSE = Struct(">iib")
_SIZED_REQUEST = Struct(">ihhih")

CLIENT_ID_BYTES_MAX = 0x7FFF


@dataclass(slots=True)
class RequestHeader:
    """A request's header and body. Not frozen, because one is created for each request."""

    api_key: int
    api_version: int
    correlation_id: int
    client_id: str | None
    body: memoryview
    """The rest of the frame. For unknown APIs and versions it begins after the client id, since it
    is unknown whether tags follow (KIP-511)."""


def read_request_header(frame: memoryview) -> RequestHeader:
    """Decode the header of a request of any API and version.

    Raises:
        MalformedFrameError: The frame is too short, or the client id is too long.
    """
    try:
        api_key, api_version, correlation_id, length = _REQUEST.unpack_from(frame)
        position = _REQUEST.size
        client_id = None
        if length >= 0:
            end = position + length
            if end > len(frame):
                # No numbers in the message: it is logged, and if this frame is a misplaced SASL
                # message, the "length" is two bytes of a password.
                raise MalformedFrameError("client_id length exceeds the frame")
            try:
                client_id = str(frame[position:end], "utf-8")
            except UnicodeDecodeError:
                client_id = repaired_string(frame[position:end])
            position = end
        api = API_KEYS.get(api_key)
        if api is not None and api_version >= api.flexible_version and api_version in api.versions:
            position = _skip_tags(frame, position, in_order=False)
    except (MalformedFrameError, IndexError, struct.error) as error:
        raise MalformedFrameError(f"request header: {error}") from error
    return RequestHeader(api_key, api_version, correlation_id, client_id, frame[position:])


def response_frame(
    api_key: int, api_version: int, correlation_id: int, body: Sequence[Outgoing]
) -> list[Outgoing]:
    """A complete response with its size, as buffers to be sent one after the other."""
    size = sum(map(len, body))
    if has_response_tags(api_key, api_version):
        header = _FLEXIBLE_RESPONSE.pack(size + 5, correlation_id, 0)
    else:
        header = _RESPONSE.pack(size + 4, correlation_id)
    return [header, *body]


def request_frame(
    api_key: int,
    api_version: int,
    correlation_id: int,
    client_id: str,
    body: Sequence[Buffer],
) -> list[Buffer]:
    """A complete request with its size, as buffers to be sent one after the other."""
    client = client_id.encode()
    assert len(client) <= CLIENT_ID_BYTES_MAX, "client_id is configured within its limit"
    tags = b"\0" if API_KEYS[api_key].is_flexible(api_version) else b""
    size = _REQUEST.size + len(client) + len(tags) + sum(map(len, body))
    header = _SIZED_REQUEST.pack(size, api_key, api_version, correlation_id, len(client))
    return [header + client + tags, *body]


def read_response_header(
    api_key: int, api_version: int, frame: memoryview
) -> tuple[int, memoryview]:
    """Returns the correlation id and the body of a response to this API and version.

    Raises:
        MalformedFrameError: The frame is too short.
    """
    try:
        (correlation_id,) = _CORRELATION_ID.unpack_from(frame)
        position = _CORRELATION_ID.size
        if has_response_tags(api_key, api_version):
            position = _skip_tags(frame, position, in_order=True)
    except (MalformedFrameError, IndexError, struct.error) as error:
        raise MalformedFrameError(f"response header: {error}") from error
    return correlation_id, frame[position:]


def has_response_tags(api_key: int, api_version: int) -> bool:
    """Whether the header of a response is version 1, which has tags."""
    return api_key != ApiKey.API_VERSIONS and API_KEYS[api_key].is_flexible(api_version)


def _skip_tags(frame: memoryview, position: int, *, in_order: bool) -> int:
    count = frame[position]
    position += 1
    if count == 0:
        return position
    if count > 0x7F:
        count, position = finish_uvarint(frame, count, position)
    return skip_tagged_fields(frame, count, position, in_order=in_order)
