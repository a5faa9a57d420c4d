"""Joins two topics: adds the name of the customer to each order.

    python enriched.py localhost:9092

    customers ──▶ a table in memory, read from the beginning at each start
    orders    ──▶ looked up in the table ──▶ enriched

Both topics have the customer's id as key. An order waits until its customer is known.
"""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRecord

CUSTOMERS = "customers"
ORDERS = "orders"
ENRICHED = "enriched"


class Customers:
    """The latest name of each customer."""

    def __init__(self) -> None:
        self._names: dict[bytes, bytes] = {}
        self._news = asyncio.Condition()

    async def follow(self, bootstrap_servers: str) -> None:
        """Read all customers, and continue with new ones."""
        consumer = AIOKafkaConsumer(  # Without a group, the consumer gets all partitions.
            CUSTOMERS, bootstrap_servers=bootstrap_servers, auto_offset_reset="earliest"
        )
        async with consumer:
            async for message in consumer:
                async with self._news:
                    self._names[message.key or b""] = message.value or b""
                    self._news.notify_all()

    async def name(self, customer: bytes) -> bytes:
        """Wait until the customer is known."""
        async with self._news:
            await self._news.wait_for(lambda: customer in self._names)
            return self._names[customer]


async def enrich(bootstrap_servers: str, customers: Customers) -> None:
    """Process each order at least once: its offset is committed when the result is acknowledged."""
    orders = AIOKafkaConsumer(
        ORDERS,
        bootstrap_servers=bootstrap_servers,
        group_id="enriched",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    producer = AIOKafkaProducer(bootstrap_servers=bootstrap_servers, enable_idempotence=True)
    async with producer, orders:
        async for order in orders:
            value = await _joined(order, customers)
            await producer.send_and_wait(ENRICHED, value, key=order.key)
            await orders.commit()


async def _joined(order: ConsumerRecord, customers: Customers) -> bytes:
    return await customers.name(order.key or b"") + b": " + (order.value or b"")


async def main(bootstrap_servers: str) -> None:
    """Run until cancelled."""
    customers = Customers()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(customers.follow(bootstrap_servers))
        tasks.create_task(enrich(bootstrap_servers, customers))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
