"""Stops the broker if the controllers recognize neither its log directory nor any of its topics.

This happens when the controllers have lost their data and started over. The rule is defined in
`klamm/metadata/strays.py`, and applied in three places:

- `register` lists the partitions on disk in the registration request. The controllers store nothing
  when they reject it, so the next start is rejected too.
- `publish` checks new metadata, because a running broker may load a snapshot from the new
  controllers before it registers again.
- `check` asks the controllers directly. Controllers that start over begin at epoch 1. A running
  broker has seen a higher epoch, so it ignores their leader and might otherwise never contact them.

The guard also stops a broker if, while it was disconnected, another broker with the same id and a
different directory replaced it.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Protocol
from uuid import UUID

from klamm.common.errors import KlammError, StartError
from klamm.common.ids import Offset, TopicId, TopicPartition
from klamm.controller_client.client import ControllerClient
from klamm.directory import DataDirectory
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.strays import is_foreign, summarize_by_topic
from klamm.v1 import controller_pb2 as pb

CHECK_INTERVAL_MS = 2_000
"""How often a broker without a session checks its directory, and how long a check may take."""


class Disk(Protocol):
    """The part of ReplicaManager that is used here."""

    @property
    def has_registration(self) -> bool: ...

    def stored_partitions(self) -> Iterator[tuple[TopicPartition, TopicId]]: ...

    async def note_registration(self, incarnation_id: UUID) -> tuple[UUID, ...]: ...


class DirectoryGuard:
    """Each method raises StartError, with advice, if the controllers do not recognize the log
    directory."""

    def __init__(self, client: ControllerClient, directory: DataDirectory, disk: Disk) -> None:
        self._client = client
        self._directory = directory
        self._disk = disk
        self._accepted_request: pb.RegisterBrokerRequest | None = None
        """The last registration that controllers have accepted."""
        self._first_epoch: Offset | None = None
        """The broker epoch of this process's first registration."""

    async def register(
        self, request: pb.RegisterBrokerRequest, timeout_ms: int
    ) -> pb.RegisterBrokerResponse:
        """Like `ControllerClient.register_broker`, but adds what is currently on disk: the
        partitions, and the incarnation ids of failed starts."""
        previous_ids = await self._disk.note_registration(UUID(bytes=request.incarnation_id))
        full_request = self._with_stored_partitions(request)
        full_request.previous_incarnation_ids.extend(id_.bytes for id_ in previous_ids)
        response = await self._client.register_broker(full_request, timeout_ms)
        if response.strays:
            raise self._unrecognized_directory_error()
        self._accepted_request = request
        if self._first_epoch is None:
            self._first_epoch = Offset(response.broker_epoch)
        return response

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        """Check an image before the other publishers apply it. Images from before this process
        registered are skipped, because they delete nothing and may be older than the log
        directory."""
        stored_topic_ids = (topic_id for _, topic_id in self._disk.stored_partitions())
        log_dirs = [self._directory.directory_id]
        if self._disk.has_registration and is_foreign(
            image, self._directory.node_id, log_dirs, stored_topic_ids
        ):
            raise self._unrecognized_directory_error()
        if self._is_replaced(image):
            # Otherwise it would take the id back as soon as the other process is stopped.
            raise StartError(
                f"another process has registered as broker {self._directory.node_id} with a "
                "different log directory. This broker is shutting down and keeps its data in "
                f"{self._directory.path}. To continue with that directory, stop the other process "
                "and restart this one."
            )

    def _is_replaced(self, image: MetadataImage) -> bool:
        """Whether a different log directory was registered for this broker after this process
        registered. An earlier registration does not count, because restored controllers may still
        have it."""
        registration = image.brokers.get(self._directory.node_id)
        return (
            registration is not None
            and self._first_epoch is not None
            and registration.broker_epoch > self._first_epoch
            and self._directory.directory_id not in registration.log_dirs
        )

    async def check(self) -> None:
        """Ask any controller whether it would reject a registration. Does nothing if none
        responds."""
        if self._accepted_request is None:
            return
        request = self._with_stored_partitions(self._accepted_request)
        response = pb.RegisterBrokerResponse()
        with suppress(KlammError):
            response = await self._client.validate_registration(request, CHECK_INTERVAL_MS)
        if response.strays:
            raise self._unrecognized_directory_error()

    async def run(self, has_session: Callable[[], bool]) -> None:
        """`check` periodically while the broker has no session, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_MS / 1_000)
            if not has_session():
                await self.check()

    def _with_stored_partitions(
        self, request: pb.RegisterBrokerRequest
    ) -> pb.RegisterBrokerRequest:
        partitions_by_topic: dict[TopicId, list[int]] = {}
        for name, topic_id in self._disk.stored_partitions():
            partitions_by_topic.setdefault(topic_id, []).append(name.partition)
        full_request = pb.RegisterBrokerRequest(
            stored=[
                pb.StoredTopic(topic_id=id_.bytes, partitions=partitions_by_topic[id_])
                for id_ in partitions_by_topic
            ]
        )
        full_request.MergeFrom(request)
        return full_request

    def _unrecognized_directory_error(self) -> StartError:
        topics = summarize_by_topic(name for name, _ in self._disk.stored_partitions())
        return StartError(
            f"broker {self._directory.node_id} is shutting down and keeps its data: the "
            f"controllers do not recognize its directory {self._directory.path} or any of its "
            f"topics: {topics}. If the controllers have lost their data, restore them from their "
            "disks or from a backup. To join the cluster without these topics, move the "
            "partitions out of this directory."
        )
