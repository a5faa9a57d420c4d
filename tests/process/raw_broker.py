"""A connection to a broker on which a test can send any bytes, also invalid ones."""

import socket
import ssl
import struct
from types import TracebackType
from typing import Any, Self

from klamm.common.ids import Epoch, Offset
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from tests.deadline import PROCESSES_S

PRODUCE_VERSION = 9
CLIENT = "raw"


class RawBroker:
    """A socket that sends and receives Kafka's frames. It waits at most `PROCESSES_S` seconds."""

    def __init__(self, address: str, tls: ssl.SSLContext | None = None) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), PROCESSES_S)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._socket.close()

    def send(self, data: bytes) -> None:
        """Send bytes unchanged."""
        self._socket.sendall(data)

    def is_closed(self) -> bool:
        """Wait until the broker closes the connection. Returns False if it sends anything
        before."""
        try:
            return self._socket.recv(1) == b""
        except ConnectionResetError:
            return True
        except TimeoutError:
            return False

    def receive(self) -> bytes:
        """Receive the next response. Returns it without its size."""
        (size,) = struct.unpack(">i", self._exactly(4))
        return self._exactly(size)

    def ask(self, key: ApiKey, version: int, message: object) -> Any:
        """Send a valid request. Returns the response."""
        self.send(frame(key, version, message))
        _, body = header.read_response_header(key, version, memoryview(self.receive()))
        return codec.decode_response(key, version, body)

    def produce(self, topic: str, batch: bytes, partition: int = 0, acks: int = -1) -> int:
        """Produce a batch. Returns the error code."""
        request = produce_request(topic, batch, partition, acks)
        answer = self.ask(ApiKey.PRODUCE, PRODUCE_VERSION, request)
        return int(answer.responses[0].partition_responses[0].error_code)

    def _exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            more = self._socket.recv(count - len(data))
            if not more:
                raise ConnectionResetError("the broker closed the connection")
            data += more
        return data


def frame(key: ApiKey, version: int, message: object) -> bytes:
    """Encode a request with its header and size."""
    body = codec.encode_request(key, version, message)
    return b"".join(header.request_frame(key, version, 7, CLIENT, body))


def bare_frame(key: int, version: int, body: bytes = b"", client: bytes = b"raw") -> bytes:
    """Encode a request with any API key and version in its header."""
    head = struct.pack(">hhih", key, version, 7, len(client)) + client
    return struct.pack(">i", len(head) + len(body)) + head + body


def produce_request(topic: str, batch: bytes, partition: int = 0, acks: int = -1) -> ProduceRequest:
    """A request with one batch for one partition."""
    data = PartitionProduceData(index=partition, records=batch)
    return ProduceRequest(
        acks=acks,
        timeout_ms=10_000,
        topic_data=[TopicProduceData(name=topic, partition_data=[data])],
    )


def batch_of(*values: bytes) -> bytes:
    """A batch as a producer would encode it."""
    return build_batch(
        [NewRecord(value=value) for value in values],
        base_offset=Offset(0),
        leader_epoch=Epoch(-1),
        timestamp_ms=1_700_000_000_000,
    )
