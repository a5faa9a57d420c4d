"""Writes numbered records to one partition, with librdkafka.

Each partition has its own librdkafka client. After data loss, an idempotent producer may bump its
epoch or fail for good (KIP-360), and that must not disturb the evidence from other partitions.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial

from confluent_kafka import KafkaError, KafkaException, Message

from klamm.net import lookups
from klamm_tools.admin_client.producer_consumer import Producer, client_config, kafka_error
from klamm_tools.verify.topic import CLIENT_ID, RECORD_KEY, Topic
from klamm_tools.verify.verdict import Acks, History

IN_FLIGHT_RECORDS_MAX = 100
"""Sending stops while this many records are waiting for their acknowledgements."""

DRAIN_S = 2.0
"""How long to wait for the last acknowledgements. The outcome of the other writes stays unknown."""

RESTART_BACKOFF_S = 0.5
"""The wait before a client that has failed is replaced."""

CLOSE_S = 2.0
"""How long to wait for librdkafka's threads, which may be stuck in a DNS lookup."""

_SETTINGS = {
    "client.id": CLIENT_ID,
    "linger.ms": 0,
    "socket.nagle.disable": True,
    # After a delivery timeout, librdkafka bumps its epoch and resends the remaining records, which
    # can duplicate them on a correct cluster. So it retries until the check ends.
    "message.timeout.ms": 0,
    # With the default timeouts and backoffs, a pause would measure the client, not the cluster.
    "socket.timeout.ms": 1_000,
    "socket.connection.setup.timeout.ms": 5_000,
    "reconnect.backoff.max.ms": 500,
    "retry.backoff.ms": 20,
    "retry.backoff.max.ms": 200,
    "topic.metadata.refresh.interval.ms": 1_000,
    "metadata.max.age.ms": 900_000,
    # Stay connected to every broker, so that another one can name a dead leader's successor.
    "enable.sparse.connections": False,
}


class NumberedProducer:
    """Sends records 0, 1, 2, … to a partition, and records their acknowledgements."""

    def __init__(
        self,
        topic: Topic,
        partition: int,
        history: History,
        *,
        acks: Acks,
        on_acknowledged: Callable[[], None],
        on_error: Callable[[str], None],
    ) -> None:
        """
        Args:
            on_acknowledged: Called after each acknowledgement has been added to `history`.
            on_error: Called with the reason whenever the client fails and has to be replaced.
        """
        self._topic = topic.name
        self._partition = partition
        self._history = history
        self._on_acknowledged = on_acknowledged
        self._on_error = on_error
        self._config = {
            **client_config(topic.brokers.servers, topic.brokers.security),
            **_SETTINGS,
            "acks": acks.value,
            "enable.idempotence": acks is Acks.ALL,
        }
        self._client: Producer | None = None
        self._in_flight = 0
        self._in_flight_max = 1
        self._error: KafkaError | None = None

    async def run(self, interval_s: float, stop: asyncio.Event) -> None:
        """Send a record every `interval_s` until `stop` is set, then wait up to DRAIN_S for the
        remaining acknowledgements. Call `close` afterwards."""
        while not stop.is_set():
            self._start_client()
            while self._error is None and not stop.is_set():
                self._send()
                await asyncio.sleep(interval_s)
                self._poll()
            if self._error is not None:
                # The generic text for the code, because librdkafka's own can fill five lines.
                self._on_error(KafkaError(self._error.code()).str())
                await self.close()
                await asyncio.sleep(RESTART_BACKOFF_S)
        deadline_s = time.monotonic() + DRAIN_S
        while self._in_flight and self._error is None and time.monotonic() < deadline_s:
            await asyncio.sleep(interval_s)
            self._poll()

    async def close(self) -> None:
        """Destroy the client, and give up on the records that are still pending."""
        # Dropping the last reference blocks until librdkafka's threads have exited.
        last_reference = [self._client]
        self._client = None
        destroyed = asyncio.wrap_future(lookups.in_thread(last_reference.clear))
        await asyncio.wait([destroyed], timeout=CLOSE_S)

    def _start_client(self) -> None:
        self._client = Producer(self._config)
        self._error = None
        self._in_flight = 0
        # Apache Kafka accepts any sequence number from a producer that it does not know yet. If it
        # rejected the first batch, the second could overtake it, so the first is sent alone.
        self._in_flight_max = 1

    def _send(self) -> None:
        assert self._client is not None
        if self._in_flight >= self._in_flight_max:
            return
        number = self._history.sent
        try:
            self._client.send(
                self._topic,
                self._partition,
                key=RECORD_KEY,
                value=str(number),
                on_delivery=partial(self._on_delivery, number),
            )
        except KafkaException as error:
            self._error = error.args[0]
        else:
            self._history.sent += 1
            self._in_flight += 1

    def _poll(self) -> None:
        assert self._client is not None
        try:
            self._client.poll(0)
        except (KafkaException, SystemError) as error:
            self._error = kafka_error(error)

    def _on_delivery(self, number: int, error: KafkaError | None, _message: Message) -> None:
        self._in_flight -= 1
        if error is not None:
            self._error = self._error or error
            return
        self._in_flight_max = IN_FLIGHT_RECORDS_MAX
        self._history.acknowledged.add(number)
        self._on_acknowledged()
