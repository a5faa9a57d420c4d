"""Sends requests to other controllers over gRPC.

    SendRequest ─▶ Vote, BeginQuorumEpoch, EndQuorumEpoch   a unary call each, request_timeout_ms
                ├▶ Fetch                                    the stream to that peer
                └▶ FetchSnapshot                            another stream, during a download

When a stream ends, StreamLost is posted at once: if a process is killed, the kernel reports it
within a millisecond. If a machine is lost, the stream is ended here, once the pings have ended
and a fetch has had no response for LEADER_SILENCE_MS (`klamm/common/rpc/liveness.py`).
Connections are opened in advance: elections do not wait for handshakes. A connection is replaced
when the peer's host name has a new IP address, and when another node responds on it.

Long because all three kinds of call share the connection to a peer, and its address.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import grpc
import grpc.aio

from controller.quorum.control_records import endpoint_from_wire, endpoint_to_wire
from controller.quorum.wire.messages import (
    WireRequest,
    WireResponse,
    request_to_wire,
    response_from_wire,
)
from controller.raft.effects import SendRequest
from controller.raft.events import Event, RequestFailed, ResponseReceived, StreamLost
from controller.raft.messages import (
    BeginQuorumEpochRequest,
    EndQuorumEpochRequest,
    FetchRequest,
    FetchSnapshotRequest,
    FetchSnapshotResponse,
    Refusal,
    Request,
    Response,
    VoteRequest,
)
from controller.raft.voters import ReplicaKey, VoterSet
from klamm.common.config.listeners import format_address, parse_address
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.common.metadata.records import Endpoint
from klamm.common.net import names
from klamm.common.rpc.liveness import LEADER_SILENCE_MS, PINGS_RETURN_MS
from klamm.common.rpc.transport import Transport
from klamm.common.telemetry import logs, metrics
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc

_log = logs.logger("controller.quorum")

FIRST_BOOTSTRAP = -2
"""The stand-in id of the first bootstrap server. The others count down from it, as in Kafka."""

ADDRESS_TIMEOUT_S = 1.0
"""How long to try one of a voter's two addresses before trying the other."""

WRONG_PEER_PAUSE_S = 0.25
"""Between the response of another node and the next connection, which may reach it again."""

UNREACHABLE_LOG_S = 5.0
"""How long a peer may be unreachable before we check whether TLS is the reason."""

LEARNED_ENDPOINTS_MAX = 32
"""The most endpoints learned from peers, of controllers that the log does not name."""

_WRONG_PEER = {
    Refusal.INCONSISTENT_CLUSTER_ID: "a different cluster is responding at a voter's address",
    Refusal.INVALID_VOTER_KEY: "a different node is responding at a voter's address",
    Refusal.DUPLICATE_VOTER: "another voter is using this node's id",
}

Message = TypeVar("Message")
Post = Callable[[Event], None]
Connect = Callable[[str], grpc.aio.Channel]
OnEndpoint = Callable[[NodeId, Endpoint], None]
FetchCall = grpc.aio.StreamStreamCall[pb.FetchRequest, pb.FetchResponse]
SnapshotCall = grpc.aio.StreamStreamCall[pb.FetchSnapshotRequest, pb.FetchSnapshotResponse]


class GrpcPeers:
    """The connections to the other controllers: a `driver_ports.Peers`. Used on one event loop."""

    def __init__(
        self,
        *,
        me: ReplicaKey,
        cluster_id: str,
        request_timeout_ms: int,
        endpoint: Endpoint | None = None,
        bootstrap: Sequence[str] = (),
        configured: VoterSet | None = None,
        transport: Transport | None = None,
        pings: bool = True,
    ) -> None:
        """
        Args:
            me: This controller.
            cluster_id: The id of its cluster.
            request_timeout_ms: Timeout of a unary call.
            endpoint: This controller's own endpoint, sent with requests.
            bootstrap: `host:port` of bootstrap servers; their ids go down from FIRST_BOOTSTRAP.
            configured: The configured voters. Their addresses are tried as well, if those in the
                log fail: all nodes may have moved while they were down.
            transport: Opens the channels; None for plain text.
            pings: Whether to ping peers, so that a lost machine ends the stream to it.
        """
        self._pings = pings
        self._endpoint = endpoint
        self._bootstrap = {
            NodeId(FIRST_BOOTSTRAP - place): address for place, address in enumerate(bootstrap)
        }
        self._configured = {} if configured is None else _addresses(configured)
        self._moved: set[NodeId] = set()
        """Voters for which the configured address is used at present."""
        self._wrong: set[tuple[NodeId, str]] = set()
        """The peers and addresses at which another node has responded; each is logged once."""
        self._voters: dict[NodeId, str] = {}
        self._learned: dict[NodeId, str] = {}
        """Addresses of controllers that our own log does not name yet, such as a new leader."""
        self._transport = transport or Transport()
        self.connect: Connect = self._transport.open_channel
        self._me = me
        self._cluster_id = cluster_id
        self._timeout_ms = request_timeout_ms
        self._peers: dict[NodeId, _Peer] = {}
        self._post: Post = lambda _: None
        self._tasks: dict[asyncio.Task[None], None] = {}
        """The running tasks, as an ordered set, so that `close` ends them in a fixed order."""

    def bind(self, post: Post) -> None:
        self._post = post

    def use(self, voters: VoterSet) -> None:
        """Set the voters, and keep a connection to each of them except this node."""
        before = self._voters
        self._voters = _addresses(voters)
        self._moved = {id_ for id_ in self._moved if before.get(id_) == self._voters.get(id_, "")}
        self._connect_all()

    def add_endpoint(self, node_id: NodeId, endpoint: Endpoint) -> None:
        """Add a controller's endpoint, received from a peer. For a voter, it is used only if that
        cannot be reached, or another node is in its place: then our log or configuration is
        outdated."""
        address = format_address(endpoint.host, endpoint.port)
        if node_id in self._voters:
            peer = self._peers.get(node_id)
            is_wrong = peer and peer.address != address and (node_id, peer.address) in self._wrong
            if peer is not None and (is_wrong or not peer.is_connected):
                self._configured[node_id] = address
                self._moved.add(node_id)
        elif self._learned.get(node_id) != address:
            if len(self._learned) >= LEARNED_ENDPOINTS_MAX:
                del self._learned[next(iter(self._learned))]
            self._learned[node_id] = address
        self._connect_all()

    def _connect_all(self) -> None:
        wanted = {**self._bootstrap, **self._learned, **self._voters}
        wanted.update({node_id: self._configured[node_id] for node_id in self._moved})
        wanted.pop(self._me.node_id, None)
        for node_id, peer in list(self._peers.items()):
            if wanted.get(node_id) != peer.address:
                del self._peers[node_id]
                self._spawn(peer.close())
        for node_id, address in wanted.items():
            if node_id not in self._peers:
                peer = self._peers[node_id] = _Peer(
                    node_id, address, self.connect(address), self._post, self.add_endpoint
                )
                works = [self._keep_connected, self._follow_name, self._leave_wrong_peer]
                peer.tasks = [self._spawn(work(peer)) for work in (*works, self._log_unreachable)]
                if self._pings:
                    peer.tasks.append(self._spawn(peer.keep_pinging(self._transport)))

    def _has_other_address(self, node_id: NodeId) -> bool:
        known = self._voters.get(node_id)
        return known is not None and self._configured.get(node_id, known) != known

    def unreachable(self) -> tuple[NodeId, ...]:
        """The voters without an open connection, by id."""
        return tuple(
            voter
            for voter in sorted(self._voters)
            if voter in self._peers and not self._peers[voter].is_connected
        )

    def earlier_leader(self) -> tuple[NodeId, Epoch] | None:
        """The leader and epoch that other voters follow, if that epoch is earlier than this node's.
        That lasts only a moment if they accept this node as a voter."""
        leaders = (peer.earlier_leader for peer in self._peers.values())
        return next(filter(None, leaders), None)

    def send(self, effect: SendRequest) -> None:
        peer = self._peers.get(effect.to)
        if peer is None:
            self._post(RequestFailed(effect.to, effect.request))
            return
        wire = request_to_wire(effect.request, self._caller(effect.to))
        metrics.RAFT_REQUESTS.inc()
        metrics.RAFT_SENT_BYTES.inc(wire.ByteSize())
        match effect.request:
            case FetchRequest() as request:
                assert isinstance(wire, pb.FetchRequest)
                timeout_ms = request.max_wait_ms + self._timeout_ms
                peer.fetch(request, wire, timeout_ms / 1_000)
            case FetchSnapshotRequest() as request:
                assert isinstance(wire, pb.FetchSnapshotRequest)
                self._spawn(peer.fetch_snapshot(request, wire, self._timeout_ms / 1_000))
            case _:
                self._spawn(peer.call(effect.request, wire, self._timeout_ms / 1_000))

    async def read_index(self, leader: NodeId, timeout_s: float) -> pb.ReadIndexResponse | None:
        """Request the read index from the leader; None if that fails."""
        peer = self._peers.get(leader)
        if peer is None:
            return None
        request = pb.ReadIndexRequest(caller=self._caller(leader))
        return await _unless_failed(peer.stub.ReadIndex(request, timeout=timeout_s))

    async def describe(self, leader: NodeId, timeout_s: float) -> pb.DescribeQuorumResponse | None:
        """Request the description of the quorum from the leader; None if that fails."""
        peer = self._peers.get(leader)
        if peer is None:
            return None
        request = pb.DescribeQuorumRequest()
        return await _unless_failed(peer.stub.DescribeQuorum(request, timeout=timeout_s))

    async def close(self) -> None:
        """Close all streams and connections. Peers notice that at once."""
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for peer in self._peers.values():
            await peer.close()
        self._peers.clear()

    def _caller(self, receiver: NodeId) -> pb.Caller:
        disk = self._me.directory_id
        return pb.Caller(
            cluster_id=self._cluster_id,
            node_id=self._me.node_id,
            directory_id=b"" if disk is None else disk.bytes,
            receiver_id=max(receiver, NO_NODE),
            endpoint=None if self._endpoint is None else endpoint_to_wire(self._endpoint),
        )

    async def _keep_connected(self, peer: "_Peer") -> None:
        if not self._has_other_address(peer.node_id) or await peer.wait_until_connected(
            ADDRESS_TIMEOUT_S
        ):
            await peer.keep_connected(self._transport)
            self._reconnect(peer)
        else:
            self._reconnect(peer, to_other_address=True)

    async def _follow_name(self, peer: "_Peer") -> None:
        await names.wait_moved(
            parse_address(peer.address)[0], is_connected=lambda: peer.is_connected
        )
        self._reconnect(peer)

    async def _leave_wrong_peer(self, peer: "_Peer") -> None:
        refusal = await peer.wrong_peer
        if (peer.node_id, peer.address) not in self._wrong:
            self._wrong.add((peer.node_id, peer.address))
            _log.warning(
                _WRONG_PEER[refusal], voter=peer.node_id, address=peer.address, refusal=refusal.name
            )
        await asyncio.sleep(WRONG_PEER_PAUSE_S)
        self._reconnect(peer, to_other_address=self._has_other_address(peer.node_id))

    def _reconnect(self, peer: "_Peer", *, to_other_address: bool = False) -> None:
        """Replace the connection by a new one, which looks up the host name anew."""
        if self._peers.get(peer.node_id) is peer:
            del self._peers[peer.node_id]
            if to_other_address:
                self._moved ^= {peer.node_id}
            peer.lose_stream()
            self._spawn(peer.close())
            self._connect_all()

    async def _log_unreachable(self, peer: "_Peer") -> None:
        """Log if TLS is the reason why a controller cannot be reached for some time."""
        await asyncio.sleep(UNREACHABLE_LOG_S)
        if not peer.is_connected and (why := await self._transport.explain(peer.address)):
            _log.warning("cannot connect to a controller", peer=peer.node_id, reason=why)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error


async def _unless_failed(call: Awaitable[Message]) -> Message | None:
    """The response to a call of a task that outlives the connection; None if the call fails."""
    try:
        return await call
    except grpc.aio.AioRpcError:
        return None
    except asyncio.CancelledError:
        # grpcio also raises this if the channel is closed, as when the connection is replaced.
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        return None


def _count_and_decode(answer: WireResponse) -> Response:
    """Decode a response, and count it in the metrics.

    Raises:
        ValueError: It is invalid.
    """
    metrics.RAFT_RESPONSES.inc()
    metrics.RAFT_RECEIVED_BYTES.inc(answer.ByteSize())
    return response_from_wire(answer)


def _ends_fetch(event: Event) -> bool:
    if isinstance(event, ResponseReceived | RequestFailed):
        return isinstance(event.request, FetchRequest | FetchSnapshotRequest)
    return isinstance(event, StreamLost)


def _addresses(voters: VoterSet) -> dict[NodeId, str]:
    return {
        voter.node_id: format_address(voter.endpoint.host, voter.endpoint.port)
        for voter in voters.voters
        if voter.endpoint is not None
    }


class _Peer:
    """A connection to another controller."""

    def __init__(
        self,
        node_id: NodeId,
        address: str,
        channel: grpc.aio.Channel,
        post: Post,
        on_endpoint: OnEndpoint,
    ) -> None:
        self._on_endpoint = on_endpoint
        self.node_id = node_id
        self.address = address
        self._post_event = post
        self._channel = channel
        self.stub: pb_grpc.QuorumServiceAsyncStub = pb_grpc.QuorumServiceStub(self._channel)
        self._stream: _FetchStream | None = None
        self._snapshot: SnapshotCall | None = None
        """The stream of a download, kept open between chunks."""
        self._asked_s: float | None = None
        """When the pending fetch, of records or of a snapshot, was sent; None if there is none."""
        self._silence_watch: asyncio.Task[None] | None = None
        """Runs `_end_silent_streams` from the end of the pings until they return."""
        self._is_denied = False
        self.wrong_peer: asyncio.Future[Refusal] = asyncio.get_running_loop().create_future()
        """Done when a response shows that another node is at this address."""
        self.tasks: list[asyncio.Task[None]] = []
        """They end with the connection."""
        self.earlier_leader: tuple[NodeId, Epoch] | None = None
        """The leader and epoch in its last response, if that epoch is earlier than this node's."""

    async def call(self, request: Request, wire: WireRequest, timeout_s: float) -> None:
        """Make a unary call, and post its response or failure."""
        try:
            response = _count_and_decode(await self._unary(request, wire, timeout_s))
            led = response.leader != NO_NODE and response.epoch < request.epoch
            self.earlier_leader = (response.leader, response.epoch) if led else None
            self._is_denied = False
            self._post(ResponseReceived(self.node_id, request, response))
        except grpc.aio.AioRpcError as error:
            self._log_denied(error)
            self._post(RequestFailed(self.node_id, request))
        except ValueError as error:
            _log.warning("invalid response from a peer", peer=self.node_id, error=error)
            self._post(RequestFailed(self.node_id, request))

    async def _unary(self, request: Request, wire: WireRequest, timeout_s: float) -> WireResponse:
        match request, wire:
            case VoteRequest(), pb.VoteRequest():
                return await self.stub.Vote(wire, timeout=timeout_s)
            case BeginQuorumEpochRequest(), pb.BeginQuorumEpochRequest():
                return await self.stub.BeginQuorumEpoch(wire, timeout=timeout_s)
            case EndQuorumEpochRequest(), pb.EndQuorumEpochRequest():
                return await self.stub.EndQuorumEpoch(wire, timeout=timeout_s)
        raise AssertionError(f"{request} is not a unary call")

    def fetch(self, request: FetchRequest, wire: pb.FetchRequest, timeout_s: float) -> None:
        """Send a fetch on the stream, or on a new one if that still waits for another response."""
        stream = self._stream
        if stream is None or stream.over or stream.busy:
            if stream is not None:
                stream.abandon()
            stream = self._stream = _FetchStream(
                self.node_id, self.stub.Fetch(), self._post, self._on_endpoint
            )
        self._asked_s = asyncio.get_running_loop().time()
        stream.send(request, wire, timeout_s)

    async def fetch_snapshot(
        self, request: FetchSnapshotRequest, wire: pb.FetchSnapshotRequest, timeout_s: float
    ) -> None:
        """Fetch a chunk, and post the response or failure. A failure closes the stream."""
        call = self._snapshot or self.stub.FetchSnapshot()
        self._snapshot = None
        self._asked_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(timeout_s):
                await call.write(wire)
                answer = await call.read()
            if not isinstance(answer, pb.FetchSnapshotResponse):
                raise ValueError("the snapshot stream ended")
            response = _count_and_decode(answer)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError, ValueError) as error:
            _log.debug("failed to fetch a snapshot chunk", peer=self.node_id, reason=str(error))
            call.cancel()
            self._post(RequestFailed(self.node_id, request))
            return
        assert isinstance(response, FetchSnapshotResponse)
        if response.position + response.length < response.size_bytes and self._snapshot is None:
            self._snapshot = call
        else:
            call.cancel()
        self._post(ResponseReceived(self.node_id, request, response))

    def _post(self, event: Event) -> None:
        if _ends_fetch(event):
            self._asked_s = None
        refusal = event.response.refusal if isinstance(event, ResponseReceived) else None
        if refusal in _WRONG_PEER and not self.wrong_peer.done():
            self.wrong_peer.set_result(refusal)
        self._post_event(event)

    def _log_denied(self, error: grpc.aio.AioRpcError) -> None:
        """Log only the first of a series of denied requests."""
        denied = error.code() is grpc.StatusCode.PERMISSION_DENIED
        if denied and not self._is_denied:
            _log.warning("a voter rejected this node as a peer", reason=error.details())
        self._is_denied = denied

    @property
    def is_connected(self) -> bool:
        return self._channel.get_state() is grpc.ChannelConnectivity.READY

    async def wait_until_connected(self, timeout_s: float) -> bool:
        """Whether the connection is established within this time."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._channel.channel_ready()
        except (TimeoutError, grpc.aio.UsageError):
            return False
        return True

    async def keep_connected(self, transport: Transport) -> None:
        """Keep the connection open, for when it is needed. Returns when it needs a new channel."""
        with suppress(grpc.aio.UsageError):  # The channel was closed.
            while not transport.is_outdated(self._channel):
                state = self._channel.get_state(try_to_connect=True)
                await self._channel.wait_for_state_change(state)

    async def keep_pinging(self, transport: Transport) -> None:
        """End the stream whenever the peer's pings have ended and it is silent, until cancelled."""
        try:
            while True:
                if await transport.wait_lost(self.address, self._channel, self._on_pings_began):
                    _log.info("pings ended", peer=self.node_id)
                    self._silence_watch = asyncio.create_task(self._end_silent_streams())
        finally:
            self._stop_silence_watch()

    def _on_pings_began(self) -> None:
        _log.info("pings began", peer=self.node_id)
        self._stop_silence_watch()

    def _stop_silence_watch(self) -> None:
        if self._silence_watch is not None:
            self._silence_watch.cancel()
            self._silence_watch = None

    async def _end_silent_streams(self) -> None:
        """End the stream whenever a fetch is overdue, for PINGS_RETURN_MS from the first time.

        Once is not enough, because a leader that can send but not receive announces itself again.
        For ever is too long: a link that has become too slow for pings could never deliver a large
        response.
        """
        await self._wait_silent()
        with suppress(TimeoutError):
            async with asyncio.timeout(PINGS_RETURN_MS / 1_000):
                while True:
                    self._asked_s = None
                    self.lose_stream()
                    await self._wait_silent()

    async def _wait_silent(self) -> None:
        """Return when a fetch has had no response for LEADER_SILENCE_MS."""
        now_s = asyncio.get_running_loop().time
        while True:
            asked_s = self._asked_s
            due_s = (now_s() if asked_s is None else asked_s) + LEADER_SILENCE_MS / 1_000
            await asyncio.sleep(due_s - now_s())
            if asked_s is not None and asked_s == self._asked_s:
                return

    def lose_stream(self) -> None:
        """End the stream, and post StreamLost."""
        if self._stream is not None:
            self._stream.end()

    async def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        if self._stream is not None:
            self._stream.abandon()
        if self._snapshot is not None:
            self._snapshot.cancel()
        await self._channel.close()


class _FetchStream:
    """A stream with one pending fetch at a time. Its end is posted once, as StreamLost."""

    def __init__(self, peer: NodeId, call: FetchCall, post: Post, on_endpoint: OnEndpoint) -> None:
        self._on_endpoint = on_endpoint
        self.over = False
        self._peer = peer
        self._call = call
        self._post = post
        self._asked: FetchRequest | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._reading = self._loop.create_task(self._read())
        self._writing: asyncio.Task[None] | None = None

    @property
    def busy(self) -> bool:
        """Whether a fetch is pending."""
        return self._asked is not None

    def send(self, request: FetchRequest, wire: pb.FetchRequest, timeout_s: float) -> None:
        assert not self.busy, "one fetch at a time"
        self._asked = request
        self._timer = self._loop.call_later(timeout_s, self.end)
        self._writing = self._loop.create_task(self._write(wire, self._writing))

    async def _write(self, wire: pb.FetchRequest, before: "asyncio.Task[None] | None") -> None:
        # The response may arrive before the write of the request has completed, and concurrent
        # writes fail.
        if before is not None and not before.done():
            await before
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError):
            await self._call.write(wire)  # If it fails, `_read` gets the error, too.

    async def _read(self) -> None:
        """Read responses, and post each at once."""
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError):
            while isinstance(answer := await self._call.read(), pb.FetchResponse):
                self._on_answer(answer)
        self.end()

    def _on_answer(self, answer: pb.FetchResponse) -> None:
        request = self._asked
        self._asked = None
        if self._timer is not None:
            self._timer.cancel()
        if self.over or request is None:
            self.end()  # A response without a request.
            return
        try:
            response = _count_and_decode(answer)
            endpoint = endpoint_from_wire(answer.leader_endpoint)
        except ValueError as error:
            _log.warning("invalid response from a leader", peer=self._peer, error=error)
            self.end()
            return
        if answer.HasField("leader_endpoint") and response.leader != NO_NODE:
            self._on_endpoint(response.leader, endpoint)
        self._post(ResponseReceived(self._peer, request, response))

    def abandon(self) -> None:
        """Close the stream without posting StreamLost."""
        self.over = True
        self._give_up()

    def end(self) -> None:
        """Close the stream and post StreamLost, once."""
        if self.over:
            return
        self.over = True
        self._give_up()
        self._post(StreamLost(self._peer))

    def _give_up(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._call.cancel()
        # A read or write of a cancelled call may never complete, and nothing else refers to them.
        self._reading.cancel()
        if self._writing is not None:
            self._writing.cancel()
