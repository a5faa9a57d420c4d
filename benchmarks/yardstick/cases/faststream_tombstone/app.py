"""Writes a label for each order, and commits each batch of orders afterwards."""

import asyncio
import os

from faststream import FastStream
from faststream.kafka import KafkaBroker

broker = KafkaBroker(os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(","), acks="all")


@broker.subscriber(
    "orders",
    group_id="labeler",
    auto_offset_reset="earliest",
    auto_commit=False,
    retry=True,
    batch=True,
    session_timeout_ms=6000,
    heartbeat_interval_ms=200,
)
async def label(items: list[str | None]) -> None:
    for item in filter(None, items):
        await broker.publish(item.upper(), "labels")


asyncio.run(FastStream(broker).run())
