"""Runs each client in a thread, and notices one that fails or makes no progress."""

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

from confluent_kafka import KafkaError, Message

from tests.soak.settings import STALL_S

TICK_S = 0.1
"""The pause between two rounds of a producer, and the longest poll of a consumer."""
LONG_WAIT_SHARE = 0.25
"""A wait of more than this share of a client's `stall_s_max` is noted among the faults."""

CORRUPT = {KafkaError._BAD_MSG, KafkaError._BAD_COMPRESSION, KafkaError.INVALID_MSG}
COORDINATOR_MOVED = {KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE}


class Client(ABC):
    """Something that uses the cluster step by step. It creates its connections in its steps."""

    name: str
    unit = "records"
    stall_s_max = STALL_S

    def __init__(self) -> None:
        self.stopping = threading.Event()
        """Set when the client is to stop. A client pauses by waiting for it."""

    @abstractmethod
    def step(self) -> None:
        """Do a little work. Any exception ends the run."""

    @abstractmethod
    def counts(self) -> Sequence[int]:
        """What has been done, usually in each partition. Each of these numbers must keep growing.
        Called from another thread."""

    @abstractmethod
    def close(self) -> None:
        """Finish what is under way, and disconnect."""


class Worker:
    """A client and its thread."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.longest_stall_s = 0.0
        self._counts = list(client.counts())
        self._grown_at_s = [time.monotonic()] * len(self._counts)
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name=client.name, daemon=True)
        self._thread.start()

    def check(self, note: Callable[[str], None]) -> None:
        """Call this often. `note` gets a line when a long wait has ended.

        Raises:
            AssertionError: The client has failed, or has made no progress for its `stall_s_max`.
        """
        self._check_error()
        now_s = time.monotonic()
        for index, count in enumerate(self.client.counts()):
            if count > self._counts[index]:
                wait_s = now_s - self._grown_at_s[index]
                if wait_s > LONG_WAIT_SHARE * self.client.stall_s_max:
                    note(f"{self.client.name} has waited {wait_s:.0f} s for count {index} to grow")
                self._counts[index] = count
                self._grown_at_s[index] = now_s
        stall_s = now_s - min(self._grown_at_s)
        self.longest_stall_s = max(self.longest_stall_s, stall_s)
        if stall_s > self.client.stall_s_max:
            raise AssertionError(
                f"{self.client.name} has made no progress for {stall_s:.0f} s, at {self._counts}"
            )

    def has_reached(self, counts: Sequence[int]) -> bool:
        """Whether the client has these counts.

        Raises:
            AssertionError: It has failed.
        """
        self._check_error()
        return list(self.client.counts()) == list(counts)

    def _check_error(self) -> None:
        if self._error is not None:
            raise AssertionError(f"{self.client.name}: {self._error!r}") from self._error

    def ask_to_stop(self) -> None:
        self.client.stopping.set()

    def stop(self) -> None:
        """Stop the client, and wait until it has finished what is under way.

        Raises:
            AssertionError: It has failed, or has not finished within its `stall_s_max`.
        """
        self.ask_to_stop()
        timeout_s = self.client.stall_s_max
        self._thread.join(timeout_s)
        self._check_error()
        if self._thread.is_alive():
            raise AssertionError(f"{self.client.name} has not stopped after {timeout_s:.0f} s")

    def _run(self) -> None:
        try:
            while not self.client.stopping.is_set():
                self.client.step()
            self.client.close()
        except BaseException as error:  # Also a CancelledError of the cluster's event loop.
            self._error = error


def place_of(message: Message) -> tuple[int, int]:
    """The partition and the offset of a record."""
    partition = message.partition()
    offset = message.offset()
    assert partition is not None
    assert offset is not None
    return partition, offset


def records_in(messages: Sequence[Message]) -> list[Message]:
    """The records in what a poll has returned. A consumer recovers from most errors by itself.

    Raises:
        AssertionError: An error is fatal, or a batch is corrupt.
    """
    for message in messages:
        error = message.error()
        assert error is None or not (error.fatal() or error.code() in CORRUPT), error
    return [message for message in messages if message.error() is None]


def is_stuck(messages: Sequence[Message]) -> bool:
    """Whether a poll shows that the consumer has to be replaced. If the coordinator moves while
    librdkafka fetches the committed offsets, it reports that, and never reads these partitions:
    https://github.com/confluentinc/librdkafka/issues/5586."""
    errors = (message.error() for message in messages)
    return any(error is not None and error.code() in COORDINATOR_MOVED for error in errors)
