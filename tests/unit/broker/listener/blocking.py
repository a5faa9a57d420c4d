"""A Kafka client with a blocking socket, for tests that control exactly when it reads or writes."""

import socket
from typing import Any

from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey


def frame(key: ApiKey, version: int, request: object) -> bytes:
    """Encode a request with its size and header."""
    body = codec.encode_request(key, version, request)
    return b"".join(header.request_frame(key, version, 1, "test", body))


def receive(peer: socket.socket) -> bytes:
    """Read one response, and return it without its size. Any bytes that follow it are lost."""
    with peer.makefile("rb") as file:
        return file.read(int.from_bytes(file.read(4)))


def ask(peer: socket.socket, key: ApiKey, version: int, request: object) -> Any:
    """Send a request, and return the decoded response."""
    peer.sendall(frame(key, version, request))
    _, body = header.read_response_header(key, version, memoryview(receive(peer)))
    return codec.decode_response(key, version, body)
