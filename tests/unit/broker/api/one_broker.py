"""A whole broker in this process, with an active controller that has no quorum.

Listeners, handlers, replicas and logs are real, and so are the controller's decisions. Their
records are written to the broker's image at once.
"""

import asyncio
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, ClassVar, NoReturn
from uuid import UUID, uuid4

from broker.advanced_clock import AdvancedClock
from broker.api.context import BrokerServices
from broker.api.list_offsets import offset_for_consumer
from broker.api.served import apis
from broker.control.dynamic_config import DynamicConfigPublisher
from broker.groups.coordinator import GroupCoordinator
from broker.listener.dispatch import Dispatcher
from broker.listener.listeners import Listeners
from broker.long_work import LongWork
from broker.replica.isr import IsrChange
from broker.replica.manager import ReplicaManager
from broker.shares.partition_manager import SharePartitions
from broker.transactions.wiring import Transactions
from controller.active.controller import ActiveController
from controller.plan.decision import Decision
from controller.plan.view import View
from controller.server.admin_service import AdminService
from klamm.common.clock import SystemClock
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    KlammError,
    UnreachableError,
)
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.features import METADATA_VERSION
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import (
    BrokerRegistrationChangeRecord,
    Endpoint,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionImage,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.security.acls import Authorizer
from klamm.storage.files import SystemFiles
from klamm.v1 import admin_pb2 as pb
from klamm.v1 import quorum_pb2
from tests.deadline import DEADLINE_S
from tests.unit.broker.api import worlds
from tests.unit.broker.api.worlds import Losses

ME = NodeId(1)

GROUP_KEYS = {
    "offsets_topic_num_partitions": "3",
    "group_initial_rebalance_delay_ms": "0",
    "transaction_state_log_num_partitions": "3",
}


class FakeMetadata:
    """The image, and its listeners. An offset is reached as soon as its record is written."""

    def __init__(self) -> None:
        self.view = View()
        self.publishers: list[Any] = []
        self.waited: list[int] = []
        self.is_late = False

    @property
    def image(self) -> MetadataImage:
        return self.view.image

    def write(self, *records: MetadataRecord) -> Offset:
        delta = MetadataDelta(self.image)
        offset = self.image.provenance.offset
        for record in records:
            delta.replay(record, offset)
            offset = Offset(offset + 1)
        self.view = self.view.after(delta, delta.apply(OffsetAndEpoch(Epoch(1), offset)))
        for publisher in self.publishers:
            publisher.publish(delta, self.image)
        return offset

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None:
        self.waited.append(offset)
        if self.is_late or self.image.provenance.offset < offset:
            raise TimeoutError


class FakeLog:
    """Decisions of the active controller take effect at once."""

    def __init__(self, metadata: FakeMetadata) -> None:
        self._metadata = metadata
        self.randrange = Random(1).randrange
        self.new_id = uuid4

    @property
    def image(self) -> MetadataImage:
        return self._metadata.image

    async def decide(
        self, decide: Callable[[View, Offset], Decision[Any]], *_: object, **__: object
    ) -> tuple[Any, Offset]:
        decision = decide(self._metadata.view, self._metadata.image.provenance.offset)
        return decision.results, self._metadata.write(*decision.records)

    assign = decide


class RaiseErrors:
    """Takes the place of `ErrorResponder`: a client gets the same errors."""

    async def abort(self, context: object, error: KlammError) -> NoReturn:
        raise error


class FakeControllers:
    """Decides as a real active controller. `failure` is raised instead of a response; `gate` delays
    all responses until it is set; the next `lost` responses are lost after the change was made."""

    def __init__(self, metadata: FakeMetadata) -> None:
        self.metadata = metadata
        self.failure: KlammError | None = None
        self.gate: asyncio.Event | None = None
        self.lost = 0
        self.asked: list[Any] = []
        self.ids = 0
        unused: Any = SimpleNamespace(refused_proposals=0)
        controller = ActiveController(
            unused, ControllerConfig.for_tests(), SystemClock(), Random(1)
        )
        log: Any = FakeLog(metadata)
        controller.metadata = log
        errors: Any = RaiseErrors()
        self._service: Any = AdminService(controller, unused, unused, unused, errors)

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        """`create_topics`, `delete_topics` and all other methods of `Admin`."""
        call = getattr(self._service, name.title().replace("_", ""))

        async def change(request: Any, timeout_ms: int = 0) -> Any:
            await self._begin(request)
            response = await call(request, SimpleNamespace(invocation_metadata=tuple))
            self._end()
            return response

        return change

    async def describe_quorum_by_leader(self) -> quorum_pb2.DescribeQuorumResponse:
        await self._begin(None)
        voter = quorum_pb2.ReplicaState(node_id=1, directory_id=bytes(16), log_end_offset=7)
        return quorum_pb2.DescribeQuorumResponse(leader_id=1, current_voters=[voter])

    async def change_voters(self, request: pb.ChangeVotersRequest, timeout_ms: int = 0) -> NoReturn:
        """There is no quorum behind this broker."""
        await self._begin(request)
        raise ApiError(ErrorCode.VOTER_NOT_FOUND, "there is no such voter")

    async def update_features(
        self, request: pb.UpdateFeaturesRequest, timeout_ms: int = 0
    ) -> pb.UpdateFeaturesResponse:
        """A real controller asks the other voters, too."""
        await self._begin(request)
        if not request.validate_only:
            for update in request.updates:
                self.metadata.write(FeatureLevelRecord(name=update.feature, level=update.level))
        return pb.UpdateFeaturesResponse(committed_offset=self.metadata.image.provenance.offset)

    async def next_id(self, timeout_ms: int) -> int:
        if self.failure is not None:
            raise UnreachableError("no producer ids")
        self.ids += 1
        return 1_000 + self.ids

    async def _begin(self, request: object) -> None:
        self.asked.append(request)
        if self.gate is not None:
            await self.gate.wait()
        if self.failure is not None:
            raise self.failure

    def _end(self) -> None:
        """End a call to the controller.

        Raises:
            CommitUnknownError: The response is lost.
        """
        if self.lost:
            self.lost -= 1
            raise CommitUnknownError("the controller was killed")


class NoProposals:
    """The AlterPartition interface of the only broker."""

    def submit(self, topic_id: TopicId, partition: int, change: IsrChange, answered: Any) -> None:
        raise AssertionError("nobody else is in any ISR")


class OneBroker:
    """A broker's services and, within `serving`, its listener."""

    def __init__(self, directory: Path, **keys: str) -> None:
        self.config = BrokerConfig.for_tests(**{**GROUP_KEYS, **keys})
        self.metadata = FakeMetadata()
        self.controllers = FakeControllers(self.metadata)
        admin: Any = self.controllers
        self.session = worlds.FakeSession(Offset(0))
        self.replicas = ReplicaManager(
            config=self.config,
            files=SystemFiles(),
            directory=directory,
            clock=SystemClock(),
            alter_partition=NoProposals(),
            losses=Losses(),
            session=self.session,
        )
        self.replicas._context.flusher = worlds.InstantFlusher()
        self.clock = AdvancedClock(SystemClock())
        self.groups = GroupCoordinator(self.config, self.replicas, self.clock)
        find_offset = partial(offset_for_consumer, LongWork())
        self.shares = SharePartitions(
            self.config, self.replicas, self.groups, self.clock, find_offset
        )
        self.transactions = Transactions(self.config, self.replicas, self.groups, admin, self.clock)
        self.metadata.publishers += (
            DynamicConfigPublisher(self.config),
            SimpleNamespace(publish=partial(worlds.publish, self.replicas)),
            self.groups,
            self.transactions.coordinator,
        )
        self.services = BrokerServices(
            config=self.config,
            metadata=self.metadata,
            replicas=self.replicas,
            controllers=admin,
            producer_ids=self.controllers,
            groups=self.groups,
            shares=self.shares,
            transactions=self.transactions,
            clock=SystemClock(),
        )
        self.authorizer = None
        if self.config.authorizer is not None:
            self.authorizer = Authorizer(self.config.authorizer, lambda: self.metadata.image.acls)
            self.services = replace(self.services, authorizer=self.authorizer)
        self.apis = apis(self.authorizer)
        self.listeners = Listeners(self.config)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.listeners.ports['PLAINTEXT']}"

    def register(self, broker_id: NodeId = ME, *ports: tuple[str, int]) -> None:
        """Register an unfenced broker."""
        endpoints = tuple(Endpoint(name=name, host="127.0.0.1", port=port) for name, port in ports)
        epoch = self.metadata.image.provenance.offset
        self.metadata.write(
            RegisterBrokerRecord(
                broker_id=broker_id,
                incarnation_id=UUID(int=broker_id),
                history_id=UUID(int=0),
                endpoints=endpoints,
            )
        )
        self.metadata.write(
            BrokerRegistrationChangeRecord(broker_id=broker_id, broker_epoch=epoch, fenced=False)
        )

    @asynccontextmanager
    async def serving(self) -> AsyncIterator["OneBroker"]:
        await self.replicas.load()
        ports = await self.listeners.bind()
        self.register(ME, *ports.items())
        self.metadata.write(FeatureLevelRecord(name=METADATA_VERSION, level=24))
        dispatcher = Dispatcher(self.apis, self.services)
        await self.listeners.serve(dispatcher, users=lambda: self.metadata.image.scram)
        try:
            yield self
        finally:
            await self.listeners.stop(timeout_ms=1_000)
            self.groups.partitions.close()
            await self.transactions.close()
            await self.replicas.stop()


class RawClient:
    """A connection that sends and receives frames. It ends with the test at the latest."""

    _closers: ClassVar[set[asyncio.Task[Any]]] = set()
    """An event loop has only weak references to its tasks."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self._correlation_id = 0
        # At the end of a test, its event loop cancels all tasks.
        closer = asyncio.create_task(asyncio.Event().wait())
        closer.add_done_callback(self._abort)
        self._closers.add(closer)

    def _abort(self, closer: asyncio.Task[Any]) -> None:
        self._closers.discard(closer)
        if not self.writer.is_closing():
            self.writer.transport.abort()

    @staticmethod
    async def connect(port: int) -> "RawClient":
        return RawClient(*await asyncio.open_connection("127.0.0.1", port, limit=2**24))

    def frame(self, key: ApiKey, version: int, message: object) -> bytes:
        self._correlation_id += 1
        body = codec.encode_request(key, version, message)
        return b"".join(header.request_frame(key, version, self._correlation_id, "test", body))

    async def receive(self) -> bytes:
        """Returns the next response without its size."""
        async with asyncio.timeout(DEADLINE_S):
            (size,) = struct.unpack(">i", await self.reader.readexactly(4))
            return await self.reader.readexactly(size)

    async def ask(self, key: ApiKey, version: int, message: object) -> Any:
        self.writer.write(self.frame(key, version, message))
        frame = memoryview(await self.receive())
        correlation_id, body = header.read_response_header(key, version, frame)
        assert correlation_id == self._correlation_id
        return codec.decode_response(key, version, body)

    async def is_closed(self) -> bool:
        """Wait until the broker closes the connection. Returns False if it sends anything
        before."""
        try:
            async with asyncio.timeout(DEADLINE_S):
                return await self.reader.read() == b""
        except ConnectionResetError:
            return True

    async def close(self) -> None:
        self.writer.close()
        try:
            await self.writer.wait_closed()
        except ConnectionError:
            return


def nodes(*ids: int) -> tuple[NodeId, ...]:
    return tuple(map(NodeId, ids))


def write_topic(one: OneBroker, name: str, *partitions: PartitionImage) -> None:
    """With two partitions on this broker, unless others are given."""
    me = nodes(1)
    topic_id = TopicId(uuid4())
    own = (
        PartitionImage(partition=number, replicas=me, isr=me, leader=me[0]) for number in range(2)
    )
    one.metadata.write(
        TopicRecord(topic_id=topic_id, name=name),
        PartitionRecord(topic_id=topic_id, partitions=partitions or tuple(own)),
    )
