"""Sends a receipt for each payment. Runs once an hour, and again after an error.

The bug: it commits the offset of a payment before it has sent the receipt.

Reported: https://github.com/dpkp/kafka-python/issues/2610
"""

from collections.abc import Awaitable, Callable
from uuid import uuid4

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from tenacity import AsyncRetrying, stop_after_attempt

from klamm_tools.testing import AsyncCluster


async def work(bootstrap_servers: str, payments: str, receipts: str, *, commit_first: bool) -> None:
    client = {"bootstrap_servers": bootstrap_servers, "client_id": "receipts"}
    group = {"group_id": "receipts", "auto_offset_reset": "earliest", "enable_auto_commit": False}
    partition = TopicPartition(payments, 0)
    async with (
        AIOKafkaProducer(**client) as producer,
        AIOKafkaConsumer(payments, **client, **group) as consumer,
    ):
        end = (await consumer.end_offsets([partition]))[partition]
        while await consumer.position(partition) < end:
            fetched = await consumer.getmany(timeout_ms=100, max_records=1)
            for payment in fetched.get(partition, []):
                if commit_first:
                    await consumer.commit()
                if payment.value is not None:
                    await producer.send_and_wait(receipts, payment.value)
                if not commit_first:
                    await consumer.commit()


async def broken(bootstrap_servers: str, payments: str, receipts: str) -> None:
    await work(bootstrap_servers, payments, receipts, commit_first=True)


async def repaired(bootstrap_servers: str, payments: str, receipts: str) -> None:
    await work(bootstrap_servers, payments, receipts, commit_first=False)


@pytest.mark.parametrize("send_receipts", [broken, repaired])
async def test_each_payment_has_a_receipt(
    async_kafka: AsyncCluster, send_receipts: Callable[[str, str, str], Awaitable[None]]
) -> None:
    kafka = async_kafka
    run = uuid4().hex[:4]
    payments = f"payments-{run}"
    receipts = f"receipts-{run}"
    for topic in (payments, receipts):
        await kafka.create_topic(topic)
    await kafka.produce(payments, "alice", "bob")
    again = AsyncRetrying(stop=stop_after_attempt(3))
    await again(send_receipts, kafka.bootstrap_servers, payments, receipts)
    assert set(await kafka.records(receipts)) == {"alice", "bob"}
