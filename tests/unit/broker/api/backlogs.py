"""What the same small requests cost a broker that stores little, and one that stores much.

A backlog has single records in 12 partitions, among them those of aborted transactions. In
proportion to it, there are other groups with offsets, other share groups and other transactional
ids. All requests must succeed, since a refusal reads nothing.
"""

import asyncio
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

from broker.replica.producer_state import Marker, last_marker_offset
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.share_fetch import FetchPartition, FetchTopic
from tests.costs import measured, quick_collections
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.broker.api.asking import ask
from tests.unit.broker.api.costly_requests import TOPIC, Requests
from tests.unit.broker.api.one_broker import ME, OneBroker, write_topic
from tests.unit.broker.api.worlds import batch, partition_image

PARTITIONS = 12
RECORDS_FOR_A_GROUP = 5
RECORDS_FOR_AN_ABORT = 10
ABORTER = 1_000_000
"""The producer id of the aborted transactions."""

Calls = dict[tuple[ApiKey, str], int]
"""The function calls on the event loop, by API and a description of the request."""


class _Client:
    """Sends requests in the latest version, with one element in each array."""

    def __init__(self, broker: OneBroker) -> None:
        self.broker = broker
        self.calls: Calls = {}

    def _request(self, key: ApiKey, fields: dict[str, Any]) -> Any:
        """Lists and None replace fields of the request itself; other values apply at any depth."""
        own = {name: value for name, value in fields.items() if isinstance(value, list | None)}
        nested = {name: value for name, value in fields.items() if name not in own}
        request = Requests(self.broker, key, key.max_version, nested).make((), "repeated", 1)
        return replace(request, **own)

    async def settle(self, key: ApiKey, /, **fields: Any) -> Any:
        """Ask until the coordinator is ready, and return its response."""
        request = self._request(key, fields)
        async with asyncio.timeout(DEADLINE_S):
            while _has_error(response := await ask(self.broker, key, request)):
                await asyncio.sleep(0.01)
        return response

    async def measure(self, key: ApiKey, what: str = "", /, **fields: Any) -> Any:
        """Note the cost of a request, and return its response."""
        request = self._request(key, fields)
        responses = []

        async def exchange() -> int:
            responses.append(await ask(self.broker, key, request))
            return 0

        self.calls[key, what] = (await measured(0, exchange())).calls
        assert not _has_error(responses[0]), responses[0]
        return responses[0]


def _has_error(response: object) -> bool:
    return re.search("error_code=[^0]", repr(response)) is not None


async def calls_with_backlog(directory: Path, records: int) -> Calls:
    """The costs of all requests with this many records in each partition."""
    async with OneBroker(directory).serving() as broker:
        client = _Client(broker)
        began_ms = broker.clock.wall_ms() - records
        await _store(client, records, began_ms)
        with quick_collections():
            await _use_share_groups(client)
            await _use_groups(client)
            await _use_transactions(client)
            await _use_logs(client, records // 2, began_ms + records // 2)
        broker.shares.close()
    return client.calls


async def _store(client: _Client, records: int, began_ms: int) -> None:
    broker = client.broker
    write_topic(broker, TOPIC, *(partition_image(at, replicas=(ME,)) for at in range(PARTITIONS)))
    # So that the small log, too, is longer than the distance between two entries of its indexes.
    broker.metadata.write(ConfigRecord(ResourceType.TOPIC, TOPIC, "index.interval.bytes", "300"))
    partitions = list(broker.replicas)
    for number in range(records):
        data = batch(b"job", timestamp_ms=began_ms + number)
        is_aborted = number % RECORDS_FOR_AN_ABORT == RECORDS_FOR_AN_ABORT - 1
        if is_aborted:
            producer = {"producer_id": ABORTER, "producer_epoch": number, "base_sequence": 0}
            data = batch(b"job", timestamp_ms=began_ms + number, transactional=True, **producer)
        for partition in partitions:
            verification_guard = last_marker_offset(partition.producers.table, ABORTER)
            partition.append_from_coordinator(memoryview(bytearray(data)), verification_guard)
            if is_aborted:
                partition.end_transaction(
                    Marker(
                        producer_id=ABORTER,
                        epoch=number,
                        is_commit=False,
                        coordinator_epoch=0,
                    )
                )
    for key_type in (0, 1):
        await client.settle(ApiKey.FIND_COORDINATOR, key_type=key_type)
    for number in range(records // RECORDS_FOR_A_GROUP):
        await client.settle(ApiKey.OFFSET_COMMIT, group_id=f"consumers-{number}")
        await client.settle(ApiKey.ALTER_SHARE_GROUP_OFFSETS, group_id=f"workers-{number}")
        await client.settle(ApiKey.INIT_PRODUCER_ID, transactional_id=f"producer-{number}")
    await client.settle(ApiKey.LIST_GROUPS, states_filter=[], types_filter=[])
    await client.settle(ApiKey.LIST_TRANSACTIONS)


async def _use_share_groups(client: _Client) -> None:
    broker = client.broker
    configs = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
    for config in configs.items():
        broker.metadata.write(ConfigRecord(ResourceType.GROUP, "share", *config))
    await client.measure(ApiKey.SHARE_GROUP_HEARTBEAT)
    rows = [FetchPartition(partition_index=index) for index in range(PARTITIONS)]
    topics = [FetchTopic(topic_id=broker.metadata.image.topics.by_name[TOPIC], partitions=rows)]
    session = {"topics": topics, "forgotten_topics_data": [], "member_id": "m"}
    await client.settle(ApiKey.SHARE_FETCH, **session)
    await wait_until(
        lambda: (
            [state.start_offset for state in broker.groups.deliveries("share").values()]
            == [0] * PARTITIONS
        )
    )

    async def fetch(count: int) -> list[Any]:
        key = ApiKey.SHARE_FETCH
        response = await client.measure(key, f"{count} records", max_records=count, **session)
        served = [row for row in response.responses[0].partitions if row.acquired_records]
        parts = [part for row in served for part in row.acquired_records]
        assert sum(part.last_offset - part.first_offset + 1 for part in parts) == count
        return served

    (row,) = await fetch(1)
    offset = row.acquired_records[0].first_offset
    await client.measure(
        ApiKey.SHARE_ACKNOWLEDGE,
        member_id="m",
        share_session_epoch=1,
        partition_index=row.partition_index,
        first_offset=offset,
        last_offset=offset,
        acknowledge_types=1,
    )
    await fetch(500)
    await client.measure(ApiKey.SHARE_GROUP_DESCRIBE)
    await client.measure(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS)
    await client.measure(ApiKey.ALTER_SHARE_GROUP_OFFSETS, group_id="empty")
    read = await client.measure(ApiKey.READ_SHARE_GROUP_STATE, group_id="empty")
    epoch = read.results[0].partitions[0].state_epoch
    await client.measure(ApiKey.WRITE_SHARE_GROUP_STATE, group_id="empty", state_epoch=epoch)
    await client.measure(ApiKey.DELETE_SHARE_GROUP_OFFSETS, group_id="empty")


async def _use_groups(client: _Client) -> None:
    await client.measure(
        ApiKey.CONSUMER_GROUP_HEARTBEAT, topic_partitions=[], rebalance_timeout_ms=DEADLINE_MS
    )
    await client.measure(ApiKey.CONSUMER_GROUP_DESCRIBE)
    member = {"group_id": "classic", "group_instance_id": "static"}
    joined = await client.measure(ApiKey.JOIN_GROUP, rebalance_timeout_ms=DEADLINE_MS, **member)
    member |= {"member_id": joined.member_id, "generation_id": joined.generation_id}
    for key in (ApiKey.SYNC_GROUP, ApiKey.HEARTBEAT, ApiKey.DESCRIBE_GROUPS, ApiKey.LEAVE_GROUP):
        await client.measure(key, groups="classic", protocol_name=joined.protocol_name, **member)
    for key in (ApiKey.OFFSET_COMMIT, ApiKey.OFFSET_FETCH, ApiKey.OFFSET_DELETE):
        await client.measure(key)
    await client.measure(ApiKey.DELETE_GROUPS, groups_names="consumers-0")


async def _use_transactions(client: _Client) -> None:
    begun = await client.measure(ApiKey.INIT_PRODUCER_ID)
    producer = {"producer_id": begun.producer_id, "producer_epoch": begun.producer_epoch}
    for key in (
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ApiKey.ADD_OFFSETS_TO_TXN,
        ApiKey.TXN_OFFSET_COMMIT,
        ApiKey.DESCRIBE_TRANSACTIONS,
        ApiKey.WRITE_TXN_MARKERS,
        ApiKey.END_TXN,
    ):
        await client.measure(key, group_id="idle", member_id="", **producer)
    await client.settle(ApiKey.INIT_PRODUCER_ID)  # Waits for the markers.


async def _use_logs(client: _Client, offset: int, timestamp_ms: int) -> None:
    for level in (0, 1):
        response = await client.measure(
            ApiKey.FETCH,
            f"isolation level {level}",
            isolation_level=level,
            fetch_offset=offset,
            partition_max_bytes=1_000,
            forgotten_topics_data=[],
        )
        assert response.responses[0].partitions[0].records
    for name, timestamp in {"latest": -1, "earliest": -2, "max": -3, "time": timestamp_ms}.items():
        await client.measure(ApiKey.LIST_OFFSETS, name, timestamp=timestamp)
    for key in (
        ApiKey.PRODUCE,
        ApiKey.OFFSET_FOR_LEADER_EPOCH,
        ApiKey.DESCRIBE_PRODUCERS,
        ApiKey.DESCRIBE_LOG_DIRS,
    ):
        await client.measure(key)
    await client.measure(ApiKey.DELETE_RECORDS, offset=1, timeout_ms=DEADLINE_MS)
