"""Books each order: asks a slow service, and then adds a line to a file."""

import asyncio
import os
import signal
from pathlib import Path

from kstreams import ConsumerRecord, PrometheusMonitor, create_engine
from kstreams.backends.kafka import Kafka

BOOK = Path(os.environ["DATA_DIRECTORY"], "book").open("ab", buffering=0)  # noqa: SIM115
servers = os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(",")
monitor = PrometheusMonitor(metrics_scrape_time=0.1)
engine = create_engine(title="shop", backend=Kafka(bootstrap_servers=servers), monitor=monitor)


@engine.stream(
    "orders",
    group_id="bookkeeper",
    auto_offset_reset="earliest",
    session_timeout_ms=6000,
    heartbeat_interval_ms=200,
)
async def book(cr: ConsumerRecord):
    await asyncio.sleep(0.2)  # Stands for the request to the other service.
    if cr.value:
        BOOK.write(cr.value + b"\n")


async def main():
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    await engine.start()
    await stopping.wait()
    await engine.stop()


asyncio.run(main())
