"""Prints a label for each parcel.

The bug: after a rebalance, a consumer gets again what it has not committed, and prints it twice.

Reported: https://github.com/zio/zio-kafka/pull/591
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from uuid import uuid4

import pytest
from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.errors import KafkaError

from klamm_tools.testing import AsyncCluster


async def work(bootstrap_servers: str, parcels: str, *, skip_printed: bool) -> list[str]:
    """Returns the labels."""
    labels: list[str] = []
    partition = TopicPartition(parcels, 0)
    next_offset = 0
    async with AIOKafkaConsumer(
        parcels,
        bootstrap_servers=bootstrap_servers,
        client_id="shipping",
        group_id="shipping",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    ) as consumer:
        end = (await consumer.end_offsets([partition]))[partition]
        while (await consumer.committed(partition) or 0) < end:
            for parcel in (await consumer.getmany(timeout_ms=1000)).get(partition, []):
                if parcel.value is None or (skip_printed and parcel.offset < next_offset):
                    continue
                labels.append(parcel.value.decode(errors="replace"))
                next_offset = parcel.offset + 1
            with suppress(KafkaError):  # The next commit has it.
                await consumer.commit()
    return labels


async def broken(bootstrap_servers: str, parcels: str) -> list[str]:
    return await work(bootstrap_servers, parcels, skip_printed=False)


async def repaired(bootstrap_servers: str, parcels: str) -> list[str]:
    return await work(bootstrap_servers, parcels, skip_printed=True)


@pytest.mark.parametrize("print_labels", [broken, repaired])
async def test_each_parcel_has_one_label(
    async_kafka: AsyncCluster, print_labels: Callable[[str, str], Awaitable[list[str]]]
) -> None:
    parcels = f"parcels-{uuid4().hex[:4]}"
    await async_kafka.create_topic(parcels)
    await async_kafka.produce(parcels, "to alice", "to bob")
    labels = await print_labels(async_kafka.bootstrap_servers, parcels)
    assert labels == ["to alice", "to bob"]
