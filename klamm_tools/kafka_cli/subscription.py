"""Subscribes the consumer of `kafka-console-consumer` or `kafka-consumer-perf-test`.

It makes librdkafka behave like the Java consumer for topic patterns and for
`auto.offset.reset=by_duration:…`.
"""

import re
from collections.abc import Callable, Mapping, Sequence

from confluent_kafka import OFFSET_INVALID, Consumer, KafkaException, Message, TopicPartition

from klamm.common.clock import SystemClock
from klamm_tools.admin_client.librdkafka import reset_duration_ms
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.line_reader import is_true

POLL_S = 0.1
"""Python sees Ctrl-C only between two calls of librdkafka."""
REFRESH_MS = 1_000
"""The interval between searches for new topics, since users start consumers before the topic
exists."""

INTERNAL = ("__consumer_offsets", "__transaction_state", "__share_group_state")

OnChange = Callable[[Sequence[TopicPartition]], None]


def _ignore_partitions(_partitions: Sequence[TopicPartition]) -> None:
    """For callers that need not know of rebalances."""


class Subscription:
    """The topics of a consumer. `poll` subscribes to them, and to new ones that match."""

    def __init__(
        self,
        consumer: Consumer,
        properties: Mapping[str, str],
        *,
        topic: str | None,
        include: str | None,
        on_assign: OnChange = _ignore_partitions,
        on_revoke: OnChange = _ignore_partitions,
    ) -> None:
        """
        Args:
            consumer: It was created with these properties.
            properties: As for Java's consumer.
            topic: The topic's name, or None.
            include: A regular expression for topics, or None. Without both, the caller assigns.
            on_assign: Called with the partitions that the consumer gets.
            on_revoke: Called with the partitions that it gives up.

        Raises:
            ToolError: `include` is invalid.
        """
        self._consumer = consumer
        self._on_assign = on_assign
        self._on_revoke = on_revoke
        try:
            self._pattern = None if include is None else re.compile(include)
        except re.error as error:
            raise ToolError(f"{include} is an invalid regex: {error}") from None
        hides_internal = is_true(properties.get("exclude.internal.topics", "true"))
        self._excluded_topics = INTERNAL if hides_internal else ()
        self._reset_ms = reset_duration_ms(properties.get("auto.offset.reset", "").strip())
        strategy = properties.get("partition.assignment.strategy", "").partition(",")[0]
        protocol = properties.get("group.protocol", "").strip().lower()
        self._is_incremental = protocol == "consumer" or "cooperative" in strategy.lower()
        self._clock = SystemClock()
        self._refreshed_ms = self._clock.monotonic_ms() - REFRESH_MS
        self._topics: list[str] = []
        if topic is not None:
            self._subscribe([topic])

    def poll(self, max_records: int) -> list[Message]:
        """Return at most `max_records` records and errors, or none if none arrive within POLL_S."""
        self._refresh()
        first = self._consumer.poll(POLL_S)
        if first is None:
            return []
        return [first, *(self._consumer.consume(max_records - 1, 0) if max_records > 1 else ())]

    def _refresh(self) -> None:
        """Subscribe to new topics that match. librdkafka's own expressions differ from Java's."""
        now_ms = self._clock.monotonic_ms()
        if self._pattern is None or now_ms < self._refreshed_ms + REFRESH_MS:
            return
        self._refreshed_ms = now_ms
        try:
            names = self._consumer.list_topics(timeout=POLL_S).topics
        except KafkaException:
            return  # `clients.Errors` logs the reason.
        topics = sorted(filter(self._pattern.fullmatch, names.keys() - self._excluded_topics))
        if topics and topics != self._topics:
            self._subscribe(topics)

    def _subscribe(self, topics: list[str]) -> None:
        self._topics = topics
        self._consumer.subscribe(
            topics, on_assign=self._assign, on_revoke=lambda _, revoked: self._on_revoke(revoked)
        )

    def _assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if self._reset_ms is not None and partitions:
            time_ms = max(self._clock.wall_ms() - self._reset_ms, 0)
            committed = consumer.committed(partitions, command.TIMEOUT_S)
            starts = [position for position in committed if position.offset != OFFSET_INVALID]
            if others := [
                TopicPartition(position.topic, position.partition, time_ms)
                for position in committed
                if position.offset == OFFSET_INVALID
            ]:
                starts += consumer.offsets_for_times(others, command.TIMEOUT_S)
            (consumer.incremental_assign if self._is_incremental else consumer.assign)(starts)
        self._on_assign(partitions)
