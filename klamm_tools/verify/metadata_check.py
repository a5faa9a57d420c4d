"""Makes numbered changes to the configs of the check's topic, and reads them back.

`metadata_history` judges the reads. Every change is conditional on the read before it, so a request
that arrives late, after its retry, is rejected instead of overwriting a newer number.

A stale read is likeliest during a failover, when changes are stuck and some controllers are silent.
So reads also go to each controller in turn, at a steady pace, and none of them waits for another.
"""

import asyncio
from contextlib import suppress
from itertools import count

import grpc.aio

from klamm.common.errors import ApiError, KlammError, WrongClusterError
from klamm.controller_client.client import ControllerClient
from klamm.controller_client.item_errors import RefusedItemsError, check_items
from klamm.controller_client.node_channel import Node
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_TOPIC
from klamm_tools.verify import quorum_probe
from klamm_tools.verify.metadata_history import (
    LatestChanges,
    MetadataFindings,
    MetadataHistory,
    MissedChanges,
    ReadResult,
)
from klamm_tools.verify.topic import Topic

CONFIG_KEYS = ("delete.retention.ms", "file.delete.delay.ms")
"""The configs for even and odd changes. Neither has an effect on a topic that deletes nothing."""

CHANGE_INTERVAL_S = 1.0
RETRY_BACKOFF_S = 0.25
CHANGE_TIMEOUT_MS = 5_000

READ_INTERVAL_S = 0.05
"""The time between a read at one controller and the read at the next."""

READ_TIMEOUT_S = 2.0
"""Long enough for a read to wait for an election. It also limits the reads in flight to 40."""

_NO_RESPONSE = "The quorum is not answering"


class MetadataCheck:
    """The changes and reads of one check."""

    def __init__(self, topic: Topic, controllers: ControllerClient) -> None:
        """`controllers` must not be shared, because each read moves it to another controller."""
        self.history = MetadataHistory()
        self.obstacle: str | None = None
        """Why the latest attempt at the final read failed."""
        self._has_final_read = False
        self._topic = topic
        self._controllers = controllers

    async def check_access(self, timeout_ms: int) -> None:
        """Check that the active controller would accept a change, without making one.

        Raises:
            KlammError: It cannot be reached, or rejects the user.
        """
        request = self._request(self.history.next_number)
        request.validate_only = True
        await self._alter(request, timeout_ms)

    async def run(self, stop: asyncio.Event, recovery_timeout_s: float) -> None:
        """Make changes until `stop` is set, then try the final read for `recovery_timeout_s`."""
        async with asyncio.TaskGroup() as tasks:
            changing = tasks.create_task(self._change_loop())
            result = tasks.create_task(self._read_loop())
            await stop.wait()
            changing.cancel()
            result.cancel()
        try:
            async with asyncio.timeout(recovery_timeout_s):
                await self._final_read()
        except TimeoutError:
            self.obstacle = self.obstacle or _NO_RESPONSE
        else:
            self.obstacle = None
            self._has_final_read = True

    def findings(self) -> MetadataFindings:
        """The result so far, which is complete once `run` has returned."""
        if self._has_final_read:
            return self.history.findings()
        return self.history.findings(self.obstacle or "The final read was interrupted")

    async def _change_loop(self) -> None:
        while True:
            # Errors are expected while the user breaks things. The probe reports the outage, and
            # the progress line shows how many changes have been acknowledged.
            with suppress(KlammError):
                await self._change(*await self._read())
                await self._read()
            await asyncio.sleep(CHANGE_INTERVAL_S)

    async def _read_loop(self) -> None:
        self._controllers.controllers.discovery.refresh_soon()  # The user may have named only one.
        connections = self._controllers.controllers.connections
        async with asyncio.TaskGroup() as reads:
            for turn in count():
                addresses = connections.addresses
                node = connections.node(addresses[turn % len(addresses)])
                reads.create_task(self._read_from_controller(node))
                await asyncio.sleep(READ_INTERVAL_S)

    async def _read_from_controller(self, node: Node) -> None:
        """Read from this controller and no other, even if it is frozen. A deposed leader that
        wakes up must not answer the reads that have waited for it from its old metadata."""
        expected = self.history.expected
        request = quorum_probe.request(self._topic.name)
        with suppress(grpc.aio.AioRpcError, KlammError):  # The probe reports outages.
            response = await node.metadata.DescribeTopics(request, timeout=READ_TIMEOUT_S)
            self.history.on_read(expected, self._parse_response(response))

    async def _final_read(self) -> None:
        while True:
            try:
                result, missed = await self._read()
                if missed.is_topic_missing:
                    self.history.on_topic_lost()
                # Only another change tells a loss from a stale read. And without any acknowledged
                # change, the read has proven nothing.
                elif missed.has_any or not self.history.acknowledged:
                    await self._change(result, missed)
                    await self._read()
            except KlammError as error:
                self.obstacle = _reason(error)
            else:
                return
            await asyncio.sleep(RETRY_BACKOFF_S)

    async def _read(self) -> tuple[ReadResult, MissedChanges]:
        """Read from the next controller. The client skips those that do not respond."""
        self._controllers.controllers.connections.try_another()
        expected = self.history.expected
        result = self._parse_response(await quorum_probe.read(self._controllers, self._topic.name))
        return result, self.history.on_read(expected, result)

    def _parse_response(self, response: metadata.DescribeTopicsResponse) -> ReadResult:
        header = response.header
        # The client also accepts a controller that has no uid yet, which proves nothing.
        if header.cluster_uid != self._topic.brokers.identity.cluster_uid:
            raise WrongClusterError("A controller of another cluster responded")
        return ReadResult(header.responder_id, header.offset, self._numbers(response))

    def _numbers(self, response: metadata.DescribeTopicsResponse) -> LatestChanges | None:
        """The changes in a response, or None if the topic is gone. A producer may have created
        another topic with the same name since then."""
        for topic in response.topics:
            if topic.topic_id == self._topic.topic_id.bytes:
                values = (topic.configs.get(key, "") for key in CONFIG_KEYS)
                return LatestChanges(*(int(value) if value.isdecimal() else 0 for value in values))
        return None

    async def _change(self, result: ReadResult, missed: MissedChanges) -> None:
        """Make the next change, provided that the topic exists and is as `result` found it."""
        if missed.is_topic_missing:
            return
        number = self.history.next_number
        request = self._request(number)
        request.if_unchanged_since = result.offset
        await self._alter(request, CHANGE_TIMEOUT_MS)
        self.history.on_acknowledged(number, missed)

    def _request(self, number: int) -> admin.IncrementalAlterConfigsRequest:
        alteration = admin.AlterConfig(
            key=CONFIG_KEYS[number % 2],
            operation=admin.ALTER_CONFIG_OPERATION_SET,
            value=str(number),
        )
        resource = admin.AlterConfigResource(
            resource_type=CONFIG_RESOURCE_TYPE_TOPIC,
            resource_name=self._topic.name,
            alterations=[alteration],
        )
        return admin.IncrementalAlterConfigsRequest(resources=[resource])

    async def _alter(self, request: admin.IncrementalAlterConfigsRequest, timeout_ms: int) -> None:
        check_items(await self._controllers.incremental_alter_configs(request, timeout_ms))


def _reason(error: KlammError) -> str:
    """A reason that stays the same from one attempt to the next, unlike the client's messages."""
    match error:
        case ApiError():
            return f"The controllers rejected a request ({error.code.name})"
        case RefusedItemsError():
            return f"The controllers rejected a change ({error.errors[0].code.name})"
        case WrongClusterError():
            return "The controllers belong to another cluster"
    return _NO_RESPONSE
