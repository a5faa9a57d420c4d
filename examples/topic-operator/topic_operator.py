"""Keeps the topics with a prefix as a file describes them. Several copies may run at once.

python topic_operator.py CONTROLLERS PREFIX FILE
"""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

from klamm.client import (
    ControllerClient,
    KlammError,
    RefusedItemsError,
    WrongClusterError,
    check_items,
    connect,
    pages,
)
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_TOPIC


class Operator:
    def __init__(self, controllers: ControllerClient, prefix: str, file: Path) -> None:
        self.applied_version: int | None = None
        """No request from an earlier version can still change or delete a topic of this one."""
        self._controllers = controllers
        self._prefix = prefix
        self._file = file
        self._written: dict[str, int] = {}
        """For each topic, the version of the file from which this copy has last written it."""

    async def run(self, interval_s: float = 1.0) -> None:
        while True:
            try:
                await self.reconcile()
            except WrongClusterError as error:
                sys.exit(str(error))  # A client never changes its cluster.
            except KlammError as error:
                # Even if the outcome is unknown, the next round only has to read again.
                print(error, file=sys.stderr)
            await asyncio.sleep(interval_s)

    async def reconcile(self) -> None:
        # The cluster first, and then the file. In the other order, a copy that stalls in between
        # would send the contents of an old file with a new offset.
        offset, topics = await self._read_cluster()
        content = json.loads(self._file.read_text())
        version = content["version"]
        wanted = {self._prefix + name: spec for name, spec in content["topics"].items()}
        is_complete = True
        for name in sorted(wanted.keys() | topics.keys()):
            try:
                if name not in wanted:
                    await self._delete(name, offset)
                elif name not in topics:
                    await self._create(name, wanted[name])
                # A new version is written even if nothing differs, to shut out late requests.
                elif self._written.get(name) != version or _differs(topics[name], wanted[name]):
                    await self._update(topics[name], wanted[name], offset)
                    self._written[name] = version
            except RefusedItemsError as error:
                print(error, file=sys.stderr)
                is_complete = False
        if is_complete and version != self.applied_version:
            self.applied_version = version
            print(f"version {version} is applied", flush=True)

    async def _read_cluster(self) -> tuple[int, dict[str, metadata.Topic]]:
        """An offset, and the topics as they were at that offset."""
        topics = {}
        request = metadata.DescribeTopicsRequest(name_prefix=self._prefix)
        async for page in pages(self._controllers.describe_topics, request):
            topics.update({topic.name: topic for topic in page.topics})
        return page.header.offset, topics

    async def _create(self, name: str, spec: dict[str, Any]) -> None:
        request = admin.CreateTopicsRequest()
        request.topics.add(name=name, num_partitions=spec["partitions"], configs=spec["configs"])
        check_items(await self._controllers.create_topics(request))

    async def _update(self, topic: metadata.Topic, spec: dict[str, Any], offset: int) -> None:
        request = admin.IncrementalAlterConfigsRequest(if_unchanged_since=offset)
        resource = request.resources.add(
            resource_type=CONFIG_RESOURCE_TYPE_TOPIC, resource_name=topic.name
        )
        for key, value in spec["configs"].items():
            resource.alterations.add(
                key=key, operation=admin.ALTER_CONFIG_OPERATION_SET, value=value
            )
        response = check_items(await self._controllers.incremental_alter_configs(request))
        if len(topic.partitions) < spec["partitions"]:
            # With `offset`, this would conflict with the change above.
            more = admin.CreatePartitionsRequest(if_unchanged_since=response.committed_offset)
            more.topics.add(name=topic.name, num_partitions=spec["partitions"])
            check_items(await self._controllers.create_partitions(more))

    async def _delete(self, name: str, offset: int) -> None:
        request = admin.DeleteTopicsRequest(if_unchanged_since=offset)
        request.topics.add(name=name)
        check_items(await self._controllers.delete_topics(request))
        self._written.pop(name, None)


def _differs(topic: metadata.Topic, spec: dict[str, Any]) -> bool:
    has_configs = all(topic.configs.get(key) == value for key, value in spec["configs"].items())
    return not has_configs or len(topic.partitions) < spec["partitions"]


async def main(addresses: str, prefix: str, file: str) -> None:
    async with connect(addresses) as controllers:
        await Operator(controllers, prefix, Path(file)).run()


if __name__ == "__main__":
    if len(sys.argv) != 4 or not sys.argv[2]:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
