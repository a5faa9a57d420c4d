"""Makes the metadata log long, without making the state larger."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from klamm.common.errors import ErrorCode
from klamm.v1 import admin_pb2, records_pb2
from tests.deadline import PROCESSES_S
from tests.process.running import Running, repeat_until_known

TOPICS = 100
KEY = "retention.ms"
DIGITS = 150
"""Values begin with zeros, so that fewer of them make the log long."""


def create_topics(cluster: Running) -> None:
    """Create the topics to which a `ConfigWriter` writes. Repeated if the outcome is unknown."""
    topics = [
        admin_pb2.NewTopic(name=f"topic-{topic}", num_partitions=1, replication_factor=1)
        for topic in range(TOPICS)
    ]

    async def created() -> bool:
        client = cluster.controller_client()
        try:
            answer = await client.create_topics(admin_pb2.CreateTopicsRequest(topics=topics))
        finally:
            await client.close()
        there = {ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS}
        return all(ErrorCode(result.error_code) in there for result in answer.results)

    cluster.wait_for(created, "topics", PROCESSES_S)


class ConfigWriter:
    """Changes a config of all topics again and again. Each call writes a record with a hundred
    values."""

    def __init__(self, cluster: Running) -> None:
        self.ending = False
        self._number = 1_000_000
        self._client = cluster.controller_client()

    @property
    def value(self) -> str:
        """The last value that was acknowledged or may have been written."""
        return str(self._number).zfill(DIGITS)

    async def write(self, calls: int) -> None:
        for _ in range(calls):
            if self.ending:
                break
            self._number += 1
            resources = [
                admin_pb2.AlterConfigResource(
                    resource_type=records_pb2.CONFIG_RESOURCE_TYPE_TOPIC,
                    resource_name=f"topic-{topic}",
                    alterations=[
                        admin_pb2.AlterConfig(
                            key=KEY,
                            operation=admin_pb2.ALTER_CONFIG_OPERATION_SET,
                            value=self.value,
                        )
                    ],
                )
                for topic in range(TOPICS)
            ]
            request = admin_pb2.IncrementalAlterConfigsRequest(resources=resources)
            answer = await repeat_until_known(
                partial(self._client.incremental_alter_configs, request)
            )
            assert all(result.error_code == 0 for result in answer.results)

    async def log_end(self) -> int:
        """The end of all records that are committed now."""
        return (await self._client.describe_quorum()).quorum.high_watermark

    async def close(self) -> None:
        self.ending = True
        await self._client.close()


@contextmanager
def config_writer(cluster: Running) -> Iterator[ConfigWriter]:
    """A writer for the cluster's event loop. It stops writing when the block ends."""

    async def create() -> ConfigWriter:
        return ConfigWriter(cluster)  # The client belongs to the loop in which it was created.

    writer = cluster.do(create())
    try:
        yield writer
    finally:
        cluster.do(writer.close())


def begins_at(cluster: Running, name: str) -> int:
    """The first offset of a controller's metadata log."""
    segments = (cluster.directory / name / "data").rglob("__cluster_metadata-0/*.log")
    return min(int(segment.stem) for segment in segments)


def values(cluster: Running) -> set[str]:
    """The values of the config, according to the active controller."""
    return {topic.configs[KEY] for topic in cluster.topics() if topic.name.startswith("topic-")}
