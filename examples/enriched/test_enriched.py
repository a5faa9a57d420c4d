import asyncio
from contextlib import suppress

from enriched import CUSTOMERS, ENRICHED, ORDERS, main

from klamm_tools.testing import Cluster


async def serve(kafka: Cluster, count: int) -> list[str]:
    """Run the stream until there are `count` results, and their orders are committed. If it were
    stopped between a result and its commit, it would repeat that result after the next start."""

    def wait() -> None:
        kafka.until(lambda: len(kafka.records(ENRICHED)) >= count, f"{count} results")
        kafka.wait_for_group("enriched")

    stream = asyncio.create_task(main(kafka.bootstrap_servers))
    done = asyncio.to_thread(wait)
    await asyncio.wait([stream, asyncio.ensure_future(done)], return_when=asyncio.FIRST_COMPLETED)
    stream.cancel()
    with suppress(asyncio.CancelledError):
        await stream
    return kafka.records(ENRICHED)


def test_orders_get_the_names_of_their_customers(kafka: Cluster) -> None:
    for topic in (CUSTOMERS, ORDERS, ENRICHED):
        kafka.create_topic(topic)
    kafka.produce(CUSTOMERS, "Alice", key="1")
    kafka.produce(ORDERS, "three apples", key="1")
    assert asyncio.run(serve(kafka, 1)) == ["Alice: three apples"]
    # After a restart, it reads the table again, and continues after the last processed order.
    kafka.produce(ORDERS, "two pears", key="2")
    kafka.produce(CUSTOMERS, "Bob", key="2")
    with kafka.killed(kafka.leader(ORDERS)):
        assert asyncio.run(serve(kafka, 2)) == ["Alice: three apples", "Bob: two pears"]
