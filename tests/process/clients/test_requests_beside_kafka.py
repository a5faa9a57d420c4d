"""A broker serves the requests that Apache Kafka serves, and makes a fetch wait where Kafka does.

Needs Java and Kafka's jars (`make kafka-jars`); skipped without them. With `pytest -s`, the tests
print what they have compared.
"""

import asyncio
import itertools
import re
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import pytest

from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, message_layout
from klamm.storage.record_batch import iter_batches
from tests.process.oracle.nodes import Kafka, Klamm, Node
from tests.process.oracle.odd_requests import TOPIC, USUAL, Fields, errors_of, variations
from tests.process.raw_broker import batch_of
from tests.process.toolchains import needs_java

pytestmark = [
    pytest.mark.process,
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.timeout(1_800),
    needs_java,
]

SETTINGS = """
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
group.initial.rebalance.delay.ms=0
log.retention.ms=-1
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
"""

KNOWN = {
    r"GROUP streams\.": "The `streams` group protocol",
    r"BROKER (listeners|sasl\.|ssl\.)": "Dynamic `listeners`, `sasl.*` and `ssl.*` configs",
    r"BROKER log\.cleaner\.backoff\.ms='0'": "`log.cleaner.backoff.ms=0`",
    r"BROKER log\.(flush\.interval|retention)\.ms='-": "a default that no topic may have",
    r"Produce \S+ twice": "a Produce request that names a partition twice",
    r"AlterPartitionReassignments \S+ twice": "a partition twice in one reassignment",
    r"AlterClientQuotas entries\.entity twice": "a type twice in the entity of a quota",
    r"AlterClientQuotas \S+value=1e-07": "a rate of bytes or connections below 1",
    r"DescribeAcls \w+=(-1|100) ": "an unknown type, operation or permission",
    r"(\w+Acls|AlterClientQuotas|AlterUserScram\w+) \S+ of length 2000": "names in ACLs and quotas",
}
"""Patterns for the requests that only Klamm refuses, each with words from its row in PAGE."""
PAGE = Path("docs/reference/kafka-apis.md").read_text()

CONFIG_VALUES = ("", "-2", "-1", "0", " 1 ", "+5", "0.5f", "60000", "2147483647", "TRUE", "a,,a")

MIB = 1024 * 1024
WAIT_MS = 3_000
BATCH = batch_of(bytes(16_000))
"""About as large as the default of `batch.size`."""
BATCHES = 500
SEGMENT_BYTES = 4 * MIB
BACKLOGS = {
    "none": BATCHES,
    "48 KB": BATCHES - 3,
    "640 KB": BATCHES - 40,
    "3 MB": BATCHES - 200,
    "at a segment's end": SEGMENT_BYTES // len(BATCH) - 2,
}
"""The fetch offset for each."""


@pytest.fixture
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[tuple[Node, Node]]:
    async with (
        Klamm.running(tmp_path_factory.mktemp("klamm"), SETTINGS) as klamm,
        Kafka.running(tmp_path_factory.mktemp("kafka"), SETTINGS) as kafka,
    ):
        yield klamm, kafka


async def odd_requests(kafka: Node) -> AsyncIterator[tuple[str, ApiKey, int, Fields]]:
    """Yield a description, the API, the version and the fields of each request."""
    key = ApiKey.INCREMENTAL_ALTER_CONFIGS
    for kind in (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.BROKER):
        name = "1" if kind is ResourceType.BROKER else TOPIC
        resource = {"resource_type": int(kind), "resource_name": name}
        everything = resource | {"configuration_keys": None}
        described = await kafka.ask(ApiKey.DESCRIBE_CONFIGS, resources=[everything])
        writable = [config for config in described.results[0].configs if not config.read_only]
        for config in writable:
            for value in (config.value, *CONFIG_VALUES):
                resources = [resource | {"configs": [{"name": config.name, "value": value}]}]
                fields = {"resources": resources, "validate_only": True}
                yield f"{kind.name} {config.name}={value!r}", key, key.max_version, fields
    for key in USUAL:
        oldest = 3 if key is ApiKey.PRODUCE else key.versions[0]
        for version in sorted({oldest, key.max_version}):
            assert not await errors_of(kafka, key, version, USUAL[key]), (key, version)
            for odd, fields in variations(message_layout(key, version, REQUEST), USUAL[key]):
                # The first has no response, and the second is a race.
                if odd not in ("acks=0", "timeout_ms=1"):
                    yield f"{key.title} {odd}", key, version, fields


async def test_only_the_listed_requests_are_refused(nodes: tuple[Node, Node]) -> None:
    for node in nodes:
        await node.create_topic(TOPIC)
        for key_type in (0, 1):
            coordinator = {"key": "g", "key_type": key_type}
            await node.ask_until_served(ApiKey.FIND_COORDINATOR, 1, coordinator)
        await node.ask_until_served(ApiKey.INIT_PRODUCER_ID, 0, USUAL[ApiKey.INIT_PRODUCER_ID])
    refused = []
    count = 0
    async for description, key, version, fields in odd_requests(nodes[1]):
        ours, theirs = await asyncio.gather(
            *(errors_of(node, key, version, fields) for node in nodes)
        )
        count += 1
        if (ours and not theirs) or ("closed" in ours and "closed" not in theirs):
            refused.append(f"{description} in version {version}: {ours}; Kafka: {theirs}")
            print(refused[-1], flush=True)
    print(f"Of {count} requests, only Klamm refuses {len(refused)}.")
    assert [line for line in refused if not any(re.match(known, line) for known in KNOWN)] == []
    assert [known for known in KNOWN if not any(re.match(known, line) for line in refused)] == []
    assert [words for words in KNOWN.values() if words not in PAGE] == []


class Settings(NamedTuple):
    min_bytes: int
    partition_max_bytes: int
    max_bytes: int
    partitions: int
    backlog: str


class Outcome(NamedTuple):
    has_waited: bool
    batches: int


async def fetch(node: Node, settings: Settings) -> Outcome:
    row = {
        "fetch_offset": BACKLOGS[settings.backlog],
        "partition_max_bytes": settings.partition_max_bytes,
    }
    rows = [row | {"partition": index} for index in range(settings.partitions)]
    fields = {
        "max_wait_ms": WAIT_MS,
        "min_bytes": settings.min_bytes,
        "max_bytes": settings.max_bytes,
        "topics": [{"topic": TOPIC, "partitions": rows}],
    }
    began_s = time.monotonic()
    response = await node.ask_in(ApiKey.FETCH, 11, fields)
    has_waited = time.monotonic() - began_s > 0.9 * WAIT_MS / 1_000
    partitions = response.responses[0].partitions
    assert not any(data.error_code for data in partitions)
    return Outcome(has_waited, sum(len(list(iter_batches(data.records))) for data in partitions))


async def test_a_fetch_waits_for_its_minimum_where_kafkas_does(nodes: tuple[Node, Node]) -> None:
    """With the values that tuning guides recommend."""
    for node in nodes:
        await node.create_topic(TOPIC, 3, [{"name": "segment.bytes", "value": str(SEGMENT_BYTES)}])
        rows = [{"index": index, "records": BATCH} for index in range(3)]
        fields = {"acks": 1, "topic_data": [{"name": TOPIC, "partition_data": rows}]}
        for _ in range(BATCHES):
            await node.ask_in(ApiKey.PRODUCE, 9, fields)
    places = asyncio.Semaphore(15)

    async def is_same(settings: Settings) -> bool:
        async with places:
            ours, theirs = await asyncio.gather(*(fetch(node, settings) for node in nodes))
        print(f"{settings}: {ours}; Kafka: {theirs}")
        return ours == theirs

    minimums = (1, 16_384, 100_000, MIB, 5 * MIB)
    values = (minimums, (MIB // 4, MIB, 10 * MIB), (MIB, 50 * MIB), (1, 3), BACKLOGS)
    grid = list(itertools.starmap(Settings, itertools.product(*values)))
    verdicts = await asyncio.gather(*map(is_same, grid))
    different = [settings for settings, same in zip(grid, verdicts, strict=True) if not same]
    # Klamm omits a partition whose pages were evicted until it has loaded them (decision 67), and a
    # slow disk looks like a wait. So a difference only counts if it remains after that first read.
    assert [settings for settings in different if not await is_same(settings)] == []
