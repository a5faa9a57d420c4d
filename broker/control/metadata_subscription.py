"""Follows the metadata log as an observer, at any controller.

    choose a controller (a standby if known) ─▶ Fetch stream ─▶ batches ─▶ MetadataLoader
          ▲                                         │
          └──── broken, silent, behind, or refused ─┘   choose another

If the controller's log begins later than this broker's image ends, its response names a snapshot.
That is downloaded, published as one delta, and the log is followed from its end (see `snapshots`).

The metadata is kept in memory only: it is small, and every controller has it. Observers receive
only committed records, so nothing has to be truncated. If the controllers' log diverges from this
image nevertheless, the quorum was recovered or restored from a backup
(docs/how-to/back-up-and-recover.md), and the broker has to be restarted.
"""

import asyncio
import random
from typing import Protocol
from uuid import UUID

from broker.control.snapshots import download, refusal_name
from klamm.common.controller_client.client import ControllerClient
from klamm.common.controller_client.node_channel import Node
from klamm.common.errors import KlammError, StartError, UnknownRecordError
from klamm.common.ids import LOG_START, NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.common.log.record_batch import iter_batches
from klamm.common.log.snapshot import CorruptSnapshotError
from klamm.common.metadata.snapshot_batches import SnapshotReader
from klamm.common.rpc.status import ConnectionLostError
from klamm.common.rpc.stream import MessageStream
from klamm.common.telemetry.logs import logger
from klamm.v1 import quorum_pb2 as pb

_log = logger(__name__)

FETCH_BYTES_MAX = 256 * 1024
"""Maximum size of a response: some thousand records, which are replayed in one iteration of the
event loop."""
FETCH_WAIT_MS = 500
"""A controller without new records responds after this time, which shows that it is alive."""

SILENCE_MS_MAX = 1_500
"""After this time without a response, another controller is chosen."""

PAUSE_MS = (2, 20)
"""Shortest and longest pause between two streams; random, so that brokers do not reconnect at the
same time."""

FAILURES_A_STEP, PAUSE_FACTOR_MAX = 10, 20
"""Pauses get longer after every ten failures in a row, up to 20 times as long. If all controllers
were down, the broker would else spend a tenth of a processor on them."""

FetchStream = MessageStream[pb.FetchRequest, pb.FetchResponse]


class Loader(Protocol):
    """The part of MetadataLoader that is used here."""

    def load(self, batches: bytes, high_watermark: Offset) -> None: ...

    def adopt(self, reader: SnapshotReader) -> None: ...

    @property
    def end(self) -> OffsetAndEpoch: ...


class MetadataFollower:
    """Passes committed batches to `loader`, in order and each once."""

    def __init__(
        self,
        client: ControllerClient,
        loader: Loader,
        *,
        cluster_id: str,
        node_id: NodeId,
        directory_id: UUID,
    ) -> None:
        self._client = client
        self._loader = loader
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._directory_id = directory_id
        self._epoch = Epoch(0)
        self._waiting: dict[str, asyncio.Timeout] = {}
        """The timeout of the pending fetch, by the address of its controller."""
        self._foreign: set[str] = set()
        """The addresses at which another cluster has responded, since ours last did."""
        self.high_watermark = LOG_START
        """The last one that a controller has sent; beyond the loader's end while that catches
        up."""
        self.connected = False
        self.divergence = ""
        """Why the controllers' log cannot be followed any more; empty if it can."""

    @property
    def lag(self) -> int:
        """Records between the committed end of the log and this broker's image."""
        return max(0, self.high_watermark - self._loader.end.offset)

    async def run(self) -> None:
        """Follow the metadata log until cancelled.

        Raises:
            StartError: The controllers belong to another cluster.
            UnknownRecordError: The log has a record that this version cannot read.
        """
        node, failures = self._choose(), 0
        while True:
            try:
                await self._follow(node)
            except KlammError as error:
                if isinstance(error, StartError | UnknownRecordError):
                    raise
                if failures < FAILURES_A_STEP:
                    _log.info("leaving controller", controller=node.address, reason=error)
            failures = 0 if self.connected else failures + 1
            self.connected = False
            factor = min(1 + failures // FAILURES_A_STEP, PAUSE_FACTOR_MAX)
            low, high = PAUSE_MS
            await asyncio.sleep(factor * random.uniform(low, high) / 1_000)
            node = self._choose(but=node.address, spares_leader=not failures)

    def leave(self, address: str) -> None:
        """The controller at this address is lost: do not wait for its response."""
        timeout = self._waiting.get(address)
        if timeout is not None and not timeout.expired():
            timeout.reschedule(0)

    def _choose(self, but: str = "", *, spares_leader: bool = True) -> Node:
        """Choose another controller than `but`. At first a standby, to spare the leader the work;
        but all others that are known may have left the quorum."""
        controllers = self._client.controllers
        leader = controllers.leader if spares_leader else None
        others = [address for address in controllers.addresses if address != but]
        standbys = [other for other in others if leader is None or other != leader.address]
        return controllers.node(random.choice(standbys or others or [but]))

    async def _follow(self, node: Node) -> None:
        stream: FetchStream = MessageStream(node.quorum.Fetch(), node.address)
        try:
            while True:
                await stream.send(self._request(node.address))
                try:
                    async with asyncio.timeout(SILENCE_MS_MAX / 1_000) as timeout:
                        self._waiting[node.address] = timeout
                        response = await stream.receive()
                except TimeoutError:
                    raise ConnectionLostError("it does not respond") from None
                finally:
                    self._waiting.clear()
                self._handle(response, node.address)
                if response.HasField("snapshot_id"):
                    await self._take_snapshot(node, response.snapshot_id)
        finally:
            stream.close()

    def _request(self, address: str) -> pb.FetchRequest:
        end = self._loader.end
        return pb.FetchRequest(
            caller=self._caller(address),
            epoch=self._epoch,
            log_end=pb.OffsetAndEpoch(offset=end.offset, epoch=end.epoch),
            high_watermark=end.offset,
            max_bytes=FETCH_BYTES_MAX,
            max_wait_ms=FETCH_WAIT_MS,
            observer=True,
        )

    def _caller(self, address: str) -> pb.Caller:
        return pb.Caller(
            cluster_id=self._cluster_id,
            node_id=self._node_id,
            directory_id=self._directory_id.bytes,
            receiver_id=self._client.controllers.id_of(address),
        )

    async def _take_snapshot(self, node: Node, offered: pb.OffsetAndEpoch) -> None:
        """Replace the image by a snapshot. The old image stays in use until then, and if this
        fails."""
        snapshot_id = OffsetAndEpoch(Epoch(offered.epoch), Offset(offered.offset))
        if snapshot_id.offset <= self._loader.end.offset:
            # If its log continued this image, it would not name a snapshot.
            self._mark_diverged(node.address)
            raise ConnectionLostError(f"its snapshot {snapshot_id} is older than this image")
        try:
            reader = await download(node, self._caller(node.address), self._epoch, snapshot_id)
        except CorruptSnapshotError as error:
            raise ConnectionLostError(str(error)) from error
        self._loader.adopt(reader)
        _log.info("a snapshot was loaded", controller=node.address, offset=snapshot_id.offset)

    def _handle(self, response: pb.FetchResponse, address: str) -> None:
        controllers = self._client.controllers
        if response.error == pb.QUORUM_ERROR_INCONSISTENT_CLUSTER_ID:
            self._foreign.add(address)
            # A controller of another cluster may have been given the former IP address of ours.
            if 2 * len(self._foreign) <= len(controllers.addresses):
                controllers.on_wrong_node(address)
                raise ConnectionLostError("it belongs to a different cluster")
            raise StartError(
                f"the controller at {address} belongs to a different cluster than "
                f"{self._cluster_id!r}, which this broker's data belongs to. Check "
                "controller.quorum.voters; if the controllers have lost their data, restore it, or "
                "empty this broker's directory to begin anew."
            )
        self._foreign.clear()
        if response.error == pb.QUORUM_ERROR_INVALID_VOTER_KEY:
            controllers.on_wrong_node(address)
        self._epoch = max(self._epoch, Epoch(response.epoch))
        if response.leader_id != NO_NODE:
            controllers.learn_leader(NodeId(response.leader_id), Epoch(response.epoch))
        if response.error != pb.QUORUM_ERROR_UNSPECIFIED:
            raise ConnectionLostError(f"refused: {refusal_name(response.error)}")
        if response.HasField("diverging"):
            self._mark_diverged(address)
            raise ConnectionLostError("its log does not continue this broker's image")
        if response.high_watermark >= self._loader.end.offset and not response.HasField(
            "snapshot_id"
        ):
            self.divergence = ""  # The controller has everything up to here, with the same epochs.
        self.connected = True
        self.high_watermark = max(self.high_watermark, Offset(response.high_watermark))
        if response.batches:
            self._loader.load(response.batches, self.high_watermark)
            if any(header.is_control for header, _ in iter_batches(response.batches)):
                self._client.controllers.refresh_soon()

    def _mark_diverged(self, address: str) -> None:
        """The controller's committed log contradicts this image. That controller alone may be
        wrong, so the broker continues to ask others."""
        if not self.divergence:
            _log.error("this broker's metadata differs from the controllers'", controller=address)
        self.divergence = (
            f"the controllers' metadata log differs from the one that this broker has followed up "
            f"to offset {self._loader.end.offset}: if it was restored or recovered, restart the "
            f"broker"
        )
