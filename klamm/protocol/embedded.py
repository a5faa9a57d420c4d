"""Encodes structs that are embedded in messages or records with an int16 version prefix.

ConsumerProtocolSubscription         a consumer's metadata in JoinGroup
ConsumerGroupMemberMetadataValue     in a record of __consumer_offsets
"""

from typing import Generic, TypeVar

from klamm.protocol.errors import MalformedFrameError, UnwritableMessageError
from klamm.protocol.layout import layout_of
from klamm.protocol.reader import ELEMENTS_MAX, READ_ERRORS, Reader, compile_reader
from klamm.protocol.writer import WRITE_ERRORS, Writer, compile_writer

Message = TypeVar("Message")

VERSION_BYTES = 2


class Embedded(Generic[Message]):
    """The codec of one such struct, a dataclass like those in `messages/`."""

    def __init__(
        self,
        cls: type[Message],
        last_version: int,
        *,
        first_version: int = 0,
        is_flexible: bool = False,
        from_client: bool = False,
    ) -> None:
        """With `from_client`, the struct is read as leniently as a request. A later version is then
        read as the last known one, since it can only have added fields."""
        self._cls = cls
        self._first_version = first_version
        self._last_version = last_version
        self._is_flexible = is_flexible
        self._from_client = from_client
        self._readers: dict[int, Reader] = {}
        self._writers: dict[int, Writer] = {}

    def read(self, data: bytes) -> Message:
        """Decode a struct that begins with its version.

        Raises:
            MalformedFrameError: The struct is invalid, or has an unknown version.
        """
        version = int.from_bytes(data[:VERSION_BYTES], signed=True)
        if self._from_client:
            version = min(version, self._last_version)
        if len(data) < VERSION_BYTES or not self._first_version <= version <= self._last_version:
            raise MalformedFrameError(f"{self._cls.__name__}: unsupported version {version}")
        reader = self._readers.get(version)
        if reader is None:
            layout = layout_of(self._cls, version, self._is_flexible)
            reader = compile_reader(layout, self._cls.__name__, from_client=self._from_client)
            self._readers[version] = reader
        try:
            message: Message = reader(memoryview(data)[VERSION_BYTES:], [], ELEMENTS_MAX)
        except READ_ERRORS as error:
            raise MalformedFrameError(f"{self._cls.__name__}: {error}") from error
        return message

    def write(self, message: Message, version: int | None = None) -> bytes:
        """Encode a struct; by default in the last version.

        Raises:
            UnwritableMessageError.
        """
        version = self._last_version if version is None else version
        writer = self._writers.get(version)
        if writer is None:
            layout = layout_of(self._cls, version, self._is_flexible)
            writer = self._writers[version] = compile_writer(layout, self._cls.__name__)
        try:
            parts = writer(message)
        except WRITE_ERRORS as error:
            raise UnwritableMessageError(f"{self._cls.__name__}: {error}") from error
        return version.to_bytes(VERSION_BYTES) + b"".join(map(bytes, parts))
