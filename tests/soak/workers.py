"""Runs each client in a thread, and notices one that fails or makes no progress."""

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence

from confluent_kafka import Message

from tests.soak.settings import STALL_S

TICK_S = 0.1
"""The pause between two rounds of a producer, and the longest poll of a consumer."""


class Client(ABC):
    """Something that uses the cluster step by step. It creates its connections in its steps."""

    name: str
    unit = "records"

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

    def check(self) -> None:
        """Call this often.

        Raises:
            AssertionError: The client has failed, or has made no progress for `STALL_S`.
        """
        self._check_error()
        now_s = time.monotonic()
        for index, count in enumerate(self.client.counts()):
            if count > self._counts[index]:
                self._counts[index] = count
                self._grown_at_s[index] = now_s
        stall_s = now_s - min(self._grown_at_s)
        self.longest_stall_s = max(self.longest_stall_s, stall_s)
        if stall_s > STALL_S:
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
            AssertionError: It has failed, or has not finished within `STALL_S`.
        """
        self.ask_to_stop()
        self._thread.join(STALL_S)
        self._check_error()
        if self._thread.is_alive():
            raise AssertionError(f"{self.client.name} has not stopped after {STALL_S:.0f} s")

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
    """The records in what a poll has returned. A consumer recovers from errors by itself, unless
    they are fatal.

    Raises:
        AssertionError: An error is fatal.
    """
    for message in messages:
        error = message.error()
        assert error is None or not error.fatal(), error
    return [message for message in messages if message.error() is None]
