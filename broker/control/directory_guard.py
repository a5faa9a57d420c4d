"""Stops the broker before it deletes partitions on the word of controllers that do not know its log
directory. `klamm/common/metadata/strays.py` has the rule. It is applied in three places:

    register  The request lists the partitions on the disk. If it is refused, the controllers store
              nothing, so the next start is refused, too.
    publish   A running broker may get the snapshot of such controllers before it registers again.
    check     A running broker may never register with them: it looks for a leader with a later
              epoch than the one that it has lost, and they have begun with epoch 1.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Protocol
from uuid import UUID

from klamm.common.controller_client.client import ControllerClient
from klamm.common.directory import DataDirectory
from klamm.common.errors import KlammError, StartError
from klamm.common.ids import TopicId, TopicPartition
from klamm.common.metadata.delta import MetadataDelta
from klamm.common.metadata.image import MetadataImage
from klamm.common.metadata.strays import PartitionId, unconfirmed_strays
from klamm.v1 import controller_pb2 as pb

CHECK_INTERVAL_MS = 2_000
"""The pause between two checks of a broker that has no session; also the timeout of a check."""

NAMES_SHOWN_MAX = 20
"""The most partitions that an error message names."""


class Disk(Protocol):
    """The part of ReplicaManager that is used here."""

    @property
    def began(self) -> bool: ...

    def stored(self) -> Iterator[tuple[TopicPartition, TopicId]]: ...


class DirectoryGuard:
    """Each method raises StartError if the controllers do not know the log directory, and the
    broker would delete one of its partitions. The message says what to do."""

    def __init__(self, client: ControllerClient, directory: DataDirectory, disk: Disk) -> None:
        self._client = client
        self._directory = directory
        self._disk = disk
        self._accepted: pb.RegisterBrokerRequest | None = None
        """The last registration that controllers have accepted."""

    async def register(
        self, request: pb.RegisterBrokerRequest, timeout_ms: int
    ) -> pb.RegisterBrokerResponse:
        """`ControllerClient.register_broker`, with the partitions that are on the disk now."""
        response = await self._client.register_broker(self._with_stored(request), timeout_ms)
        self._stop_for(_partitions(response.strays))
        self._accepted = request
        return response

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        """Check an image before the other publishers apply it. Those from before this process's
        registration delete nothing, and may be older than the log directory."""
        if self._disk.began:
            me, log_dir = self._directory.node_id, self._directory.directory_id
            self._stop_for(unconfirmed_strays(image, me, [log_dir], self._stored_ids()))

    async def check(self) -> None:
        """Ask any controller whether it would refuse a registration. Returns if none responds."""
        if self._accepted is None:
            return
        request, response = self._with_stored(self._accepted), pb.RegisterBrokerResponse()
        with suppress(KlammError):
            response = await self._client.validate_registration(request, CHECK_INTERVAL_MS)
        self._stop_for(_partitions(response.strays))

    async def run(self, has_session: Callable[[], bool]) -> None:
        """`check` periodically while the broker has no session, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_MS / 1_000)
            if not has_session():
                await self.check()

    def _stored_ids(self) -> Iterator[PartitionId]:
        for name, topic_id in self._disk.stored():
            yield topic_id, name.partition

    def _with_stored(self, request: pb.RegisterBrokerRequest) -> pb.RegisterBrokerRequest:
        numbers: dict[TopicId, list[int]] = {}
        for topic_id, number in self._stored_ids():
            numbers.setdefault(topic_id, []).append(number)
        complete = pb.RegisterBrokerRequest(
            stored=[pb.StoredTopic(topic_id=id_.bytes, partitions=numbers[id_]) for id_ in numbers]
        )
        complete.MergeFrom(request)
        return complete

    def _stop_for(self, strays: Iterable[PartitionId]) -> None:
        if not (ids := set(strays)):
            return
        stored = self._disk.stored()
        names = sorted(name for name, topic_id in stored if (topic_id, name.partition) in ids)
        shown = ", ".join(map(str, names[:NAMES_SHOWN_MAX]))
        if len(names) > NAMES_SHOWN_MAX:
            shown += f" and {len(names) - NAMES_SHOWN_MAX} more"
        raise StartError(
            f"broker {self._directory.node_id} stops, and keeps its data: the controllers do not "
            f"know its directory {self._directory.path}, and would have it delete {shown}. If they "
            "have lost their data, restore the controllers from their disks or a backup; or empty "
            "this directory to begin anew. If this broker was unregistered, or is newer than their "
            "backup, move these partitions out of the directory, and start it again."
        )


def _partitions(topics: Iterable[pb.StoredTopic]) -> list[PartitionId]:
    return [(TopicId(UUID(bytes=row.topic_id)), n) for row in topics for n in row.partitions]
