"""Sends requests to other controllers over gRPC.

    SendRequest ─▶ Vote, BeginQuorumEpoch, EndQuorumEpoch   a unary call each, request_timeout_ms
                ├▶ Fetch                                    the stream to that peer
                └▶ FetchSnapshot                            another stream, during a download

When a fetch stream ends, StreamLost is posted immediately. If the peer's process is killed, its
kernel closes the connection within a millisecond. If the whole machine is lost, this module closes
the stream itself once pings have failed and a fetch has gone unanswered for LEADER_SILENCE_MS (see
`klamm/rpc/liveness.py`).

Connections are opened in advance so that elections do not wait for handshakes. A connection is
replaced when the peer's host name resolves to a new IP address or the wrong node answers. While a
voter is unreachable, its other addresses are tried too (see `addresses.py`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from math import inf
from typing import Any, TypeVar

import grpc
import grpc.aio

from controller.quorum.control_records import endpoint_from_wire, endpoint_to_wire
from controller.quorum.wire.addresses import FIRST_BOOTSTRAP, Addresses
from controller.quorum.wire.messages import (
    WireRequest,
    WireResponse,
    request_to_wire,
    response_from_wire,
)
from controller.quorum.wire.reachability import Links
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
from klamm.common.ids import NO_NODE, Epoch, NodeId
from klamm.config.listeners import format_address, parse_address
from klamm.metadata.records import Endpoint
from klamm.net import dns_watch
from klamm.quorum_status.events import LossReason
from klamm.rpc import status
from klamm.rpc.liveness import LEADER_SILENCE_MS, PINGS_RETURN_MS
from klamm.rpc.transport import Transport
from klamm.telemetry import logs, metrics
from klamm.v1 import quorum_pb2 as pb
from klamm.v1 import quorum_pb2_grpc as pb_grpc

_log = logs.logger("controller.quorum")

ADDRESS_TIMEOUT_S = 1.0
"""How long a voter may stay disconnected before its other addresses are tried."""

WRONG_PEER_PAUSE_S = 0.25
"""How long to wait before reconnecting after the wrong node answered, since it may answer again."""

PROBE_INTERVAL_S = 1.0
"""How often to probe a failing peer in order to log why it is failing."""

ADDRESS_CHECK_S = 5.0
"""How often to retry a voter's recorded address while a fallback address is in use."""

FOREIGN_EXPIRY_S = 10.0
"""How long a voter stays in `foreign()` after a different cluster answered at its address."""

LEADER_EXPIRY_S = 5.0
"""How long a peer counts as the leader after it has accepted a fetch."""

WRONG_ADDRESS_LOG_S = 300.0
"""Minimum interval between warnings about the same voter's advertised address."""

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
    """The gRPC implementation of `driver_interfaces.Peers`. Use it from one event loop."""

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
        """Set up the client side. Connections are opened once `use` supplies the voters.

        Args:
            me: This controller's node id and directory id.
            cluster_id: The cluster id to send with requests.
            request_timeout_ms: The timeout for a unary call.
            endpoint: This controller's own endpoint, which is sent with requests.
            bootstrap: The `host:port` of each bootstrap server.
            configured: The configured voters, whose addresses serve as fallbacks. The log's
                addresses can be wrong, for example if all the voters moved while stopped.
            transport: Opens the channels. None means plaintext.
            pings: Whether to ping peers in order to detect a lost machine quickly.
        """
        self._pings = pings
        self._endpoint = endpoint
        self._addresses = Addresses(configured, bootstrap)
        self._wrong_addresses: set[tuple[NodeId, str]] = set()
        """The (peer, address) pairs at which the wrong node answered. Each is logged once."""
        self._warned_s: dict[NodeId, float] = {}
        """When the last warning about each voter's advertised address was logged."""
        self._foreign_s: dict[NodeId, float] = {}
        """When another cluster last responded at each peer's address."""
        self._retries: dict[NodeId, logs.RetryLog] = {}
        self._transport = transport or Transport()
        self.connect: Connect = self._transport.open_channel
        self._me = me
        self._cluster_id = cluster_id
        self._timeout_ms = request_timeout_ms
        self._peers: dict[NodeId, _Peer] = {}
        self._post: Post = lambda _: None
        self._tasks: dict[asyncio.Task[None], None] = {}
        """The running tasks, as an ordered set so that `close` cancels them deterministically."""

    def bind(self, post: Post) -> None:
        self._post = post

    def use(self, voters: VoterSet) -> None:
        """Update the voter set, and keep a connection open to every other voter.

        A working connection to the leader is kept even if the leader records a new address, because
        nobody has verified that address.
        """
        self._addresses.record(voters)
        for peer in self._peers.values():
            if peer.is_leader:
                self._addresses.choose(peer.node_id, peer.address)
        self._connect_all()

    def add_endpoint(self, node_id: NodeId, endpoint: Endpoint) -> None:
        """Remember a controller's endpoint that a peer reported.

        For a voter, switch to it only if the current address is unreachable or the wrong node
        answers there, which suggests that our log or configuration is out of date.
        """
        address = format_address(endpoint.host, endpoint.port)
        self._addresses.report(node_id, address)
        peer = self._peers.get(node_id)
        if peer is not None and (not peer.is_connected or self._may_be_wrong(peer)):
            self._addresses.choose(node_id, address)
        self._connect_all()

    def _may_be_wrong(self, peer: "_Peer") -> bool:
        """Whether another node has responded at the peer's address, and the peer has not since."""
        return (peer.node_id, peer.address) in self._wrong_addresses and not peer.has_responded

    def _connect_all(self) -> None:
        wanted = self._addresses.in_use()
        wanted.pop(self._me.node_id, None)
        for node_id, peer in list(self._peers.items()):
            if wanted.get(node_id) != peer.address:
                del self._peers[node_id]
                self._spawn(peer.close())
                if node_id not in wanted:
                    self._forget(node_id)
        for node_id, address in wanted.items():
            if node_id not in self._peers:
                self._add_peer(node_id, address, self.connect(address))
        for peer in self._peers.values():
            if not peer.has_fallbacks and self._addresses.fallbacks(peer.node_id, peer.address):
                peer.has_fallbacks = True
                peer.tasks += [
                    self._spawn(work(peer))
                    for work in (self._fall_back, self._return_to_recorded_address)
                ]

    def _forget(self, node_id: NodeId) -> None:
        """Forget a controller that was removed. Its id may be used again."""
        self._wrong_addresses = {
            (wrong_id, address)
            for wrong_id, address in self._wrong_addresses
            if wrong_id != node_id
        }
        self._warned_s.pop(node_id, None)
        self._foreign_s.pop(node_id, None)
        self._retries.pop(node_id, None)

    def _add_peer(self, node_id: NodeId, address: str, channel: grpc.aio.Channel) -> None:
        peer = _Peer(node_id, address, channel, self._post, self.add_endpoint)
        self._peers[node_id] = peer
        loops = [
            self._keep_connected,
            self._connect_slowly,
            self._reconnect_on_dns_change,
            self._leave_wrong_peer,
        ]
        peer.tasks = [self._spawn(work(peer)) for work in (*loops, self._log_unreachable)]
        if self._pings:
            # While another node is at this address, there are several new connections a second.
            peer.is_quiet = (node_id, address) in self._wrong_addresses
            peer.tasks.append(self._spawn(peer.keep_pinging(self._transport)))

    def unreachable(self) -> tuple[NodeId, ...]:
        """The voters without an open connection, by id."""
        return tuple(
            voter
            for voter in sorted(self._addresses.recorded)
            if voter in self._peers and not self._peers[voter].is_connected
        )

    def silent(self) -> tuple[NodeId, ...]:
        """Return the peers that stopped responding, for example because they are paused or cut off.

        Their connections can stay open for up to a minute.
        """
        return tuple(peer.node_id for peer in self._peers.values() if peer.is_silent)

    def on_fetch(self, node_id: NodeId) -> None:
        """Note that a peer has fetched from this leader, so it is alive even if its pings fail."""
        if node_id in self._peers:
            self._peers[node_id].is_silent = False

    def links(self) -> Links:
        """Return the state of the outgoing connections."""
        return Links(
            responsive=[peer.node_id for peer in self._peers.values() if peer.has_pings],
            silent=self.silent(),
            disconnected=self.unreachable(),
        )

    def foreign(self) -> tuple[NodeId, ...]:
        """Return the peers at whose addresses a different cluster recently answered."""
        return tuple(
            peer
            for peer, seen_s in self._foreign_s.items()
            if asyncio.get_running_loop().time() - seen_s < FOREIGN_EXPIRY_S
        )

    def leader_in_lower_epoch(self) -> tuple[NodeId, Epoch] | None:
        """The leader and epoch that other voters follow, if that epoch is earlier than ours.

        This is only momentary if they accept this node as a voter.
        """
        leaders = (peer.leader_in_lower_epoch for peer in self._peers.values())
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
        """Ask the leader to describe the quorum. Returns None if the request fails."""
        peer = self._peers.get(leader)
        if peer is None:
            return None
        request = pb.DescribeQuorumRequest()
        return await _unless_failed(peer.stub.DescribeQuorum(request, timeout=timeout_s))

    async def close(self) -> None:
        """Close all streams and connections, which the peers notice immediately."""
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
        await peer.keep_connected(self._transport)
        self._reconnect(peer)

    async def _connect_slowly(self, peer: "_Peer") -> None:
        """Connect with a longer timeout if the link is too slow for normal connection attempts."""
        channel = None
        while channel is None:
            await peer.wait_until_disconnected()
            channel = await self._transport.connect_slowly(peer.address, peer.channel)
        if self._remove(peer):
            self._add_peer(peer.node_id, peer.address, channel)
            self._connect_all()

    async def _fall_back(self, peer: "_Peer") -> None:
        """Try a voter's other addresses whenever it is disconnected.

        The current channel is kept until the voter responds elsewhere, so a voter that comes back
        at the same address is found immediately.
        """
        while True:
            await peer.wait_until_disconnected()
            if not await peer.wait_until_connected(ADDRESS_TIMEOUT_S):
                for address in self._addresses.fallbacks(peer.node_id, peer.address):
                    await self._try_address(peer, address, unless=lambda: peer.is_connected)

    async def _return_to_recorded_address(self, peer: "_Peer") -> None:
        """Switch back to a voter's recorded address once it responds there, and warn until then.

        Switching back matters because the node at a fallback address may be running on the voter's
        old disk. A working stream to the leader is left alone, since closing it could trigger an
        election.
        """
        voter = peer.node_id
        while True:
            await asyncio.sleep(ADDRESS_CHECK_S)
            recorded = self._addresses.recorded.get(voter, peer.address)
            if recorded == peer.address or not peer.is_connected:
                continue
            responds = await self._try_address(peer, recorded, unless=lambda: peer.is_leader)
            now_s = asyncio.get_running_loop().time()
            is_due = now_s >= self._warned_s.get(voter, -inf) + WRONG_ADDRESS_LOG_S
            if not responds and is_due:
                self._warned_s[voter] = now_s
                _log.warning(
                    "a voter cannot be reached at the address that it advertises, so another one "
                    "is used; unless the voter has just moved, correct its advertised.listeners "
                    "and restart it",
                    voter=voter,
                    advertised=recorded,
                    used=peer.address,
                )

    async def _try_address(
        self, peer: "_Peer", address: str, *, unless: Callable[[], bool]
    ) -> bool:
        """Return whether the voter responds at `address`.

        If it does, switch to that address, provided that `unless()` is still false.
        """
        channel = self.connect(address)
        is_used = False
        try:
            responds = await self._responds(peer.node_id, channel)
            if responds and not unless() and self._remove(peer):
                is_used = True
                self._addresses.choose(peer.node_id, address)
                self._add_peer(peer.node_id, address, channel)
                self._connect_all()
            return responds
        finally:
            if not is_used:
                await channel.close()

    async def _responds(self, voter: NodeId, channel: grpc.aio.Channel) -> bool:
        """Whether the node on this channel is `voter` and belongs to this cluster."""
        response = await _unless_failed(self._probe(voter, channel))
        return response is not None and response.error == pb.QUORUM_ERROR_INVALID_REQUEST

    async def _probe(self, voter: NodeId, channel: grpc.aio.Channel) -> pb.ReadIndexResponse:
        # The receiver first checks the cluster id and receiver id, and then rejects the request
        # because the caller has no id. The probe therefore has no side effects and, unlike
        # DescribeQuorum, needs no extra permission.
        caller = pb.Caller(cluster_id=self._cluster_id, node_id=NO_NODE, receiver_id=voter)
        stub: pb_grpc.QuorumServiceAsyncStub = pb_grpc.QuorumServiceStub(channel)
        request = pb.ReadIndexRequest(caller=caller)
        return await stub.ReadIndex(request, timeout=self._timeout_ms / 1_000)

    async def _reconnect_on_dns_change(self, peer: "_Peer") -> None:
        await dns_watch.wait_address_change(
            parse_address(peer.address)[0], is_connected=lambda: peer.is_connected
        )
        self._reconnect(peer)

    async def _leave_wrong_peer(self, peer: "_Peer") -> None:
        refusal = await peer.wrong_peer
        if refusal is Refusal.INCONSISTENT_CLUSTER_ID:
            self._foreign_s[peer.node_id] = asyncio.get_running_loop().time()
        if (peer.node_id, peer.address) not in self._wrong_addresses:
            self._wrong_addresses.add((peer.node_id, peer.address))
            _log.warning(
                _WRONG_PEER[refusal], voter=peer.label, address=peer.address, refusal=refusal.name
            )
        await asyncio.sleep(WRONG_PEER_PAUSE_S)
        if self._remove(peer):
            self._addresses.choose(peer.node_id, self._addresses.after(peer.node_id, peer.address))
            self._connect_all()

    def _reconnect(self, peer: "_Peer") -> None:
        """Open a new connection to the peer, which resolves its host name again."""
        if self._remove(peer):
            self._connect_all()

    def _remove(self, peer: "_Peer") -> bool:
        """Close a peer's connection. Returns False if the connection was already replaced."""
        if self._peers.get(peer.node_id) is not peer:
            return False
        del self._peers[peer.node_id]
        peer.lose_stream(LossReason.CONNECTION_CLOSED)
        self._spawn(peer.close())
        return True

    async def _log_unreachable(self, peer: "_Peer") -> None:
        """Log why requests to a controller fail, and when they succeed again."""
        if peer.node_id not in self._retries:
            self._retries[peer.node_id] = logs.RetryLog(_log, "reach a controller", peer=peer.label)
        retries = self._retries[peer.node_id]
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            if not peer.is_connected and retries.has_warned:
                continue
            try:
                if peer.has_failed or peer.is_silent or not peer.is_connected:
                    await self._probe(peer.node_id, peer.channel)
            except grpc.aio.AioRpcError as error:
                why = "" if peer.is_connected else await self._transport.explain(peer.address)
                retries.failed(why or status.problem(status.from_call(error)), address=peer.address)
            else:
                peer.has_failed = False
                retries.succeeded()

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
    """Await a gRPC call, and return None if it fails or its channel is closed."""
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


def _count_and_decode(wire_response: WireResponse) -> Response:
    """Decode a response, and count it in the metrics.

    Raises:
        ValueError: The response is invalid.
    """
    metrics.RAFT_RESPONSES.inc()
    metrics.RAFT_RECEIVED_BYTES.inc(wire_response.ByteSize())
    return response_from_wire(wire_response)


def _ends_fetch(event: Event) -> bool:
    if isinstance(event, ResponseReceived | RequestFailed):
        return isinstance(event.request, FetchRequest | FetchSnapshotRequest)
    return isinstance(event, StreamLost)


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
        self.label: NodeId | str = address if node_id <= FIRST_BOOTSTRAP else node_id
        """The peer's name in log messages: its id, or its address if it is a bootstrap server."""
        self._post_event = post
        self.channel = channel
        self.stub: pb_grpc.QuorumServiceAsyncStub = pb_grpc.QuorumServiceStub(self.channel)
        self._stream: _FetchStream | None = None
        self._snapshot: SnapshotCall | None = None
        """The stream for downloading a snapshot, which stays open between chunks."""
        self._request_sent_s: float | None = None
        """When the pending Fetch or FetchSnapshot was sent, or None if no request is pending."""
        self._silence_watch: asyncio.Task[None] | None = None
        """The task that runs `_end_silent_streams` while pings are failing."""
        self.is_silent = False
        """True if pings failed or a call timed out, and the peer has not responded since."""
        self.has_pings = False
        """Whether the peer is currently answering pings."""
        self.is_quiet = False
        """Whether the next start of pings is left out of the log."""
        self.has_failed = False
        """Whether the last request has failed."""
        self.has_responded = False
        """Whether the latest response on this connection came from the right node."""
        self._is_denied = False
        self.wrong_peer: asyncio.Future[Refusal] = asyncio.get_running_loop().create_future()
        """Completes when a response shows that the wrong node is at this address."""
        self.tasks: list[asyncio.Task[None]] = []
        """Background tasks to cancel when the connection closes."""
        self.has_fallbacks = False
        """Whether the tasks that try the voter's other addresses have been started."""
        self._accepted_s = -inf
        """When the peer last accepted a fetch."""
        self.leader_in_lower_epoch: tuple[NodeId, Epoch] | None = None
        """The leader and epoch that the peer last reported, if its epoch is older than ours.

        Only responses to unary calls update this.
        """

    async def call(self, request: Request, wire: WireRequest, timeout_s: float) -> None:
        """Make a unary call, and post its response or failure."""
        try:
            wire_response = await self._unary(request, wire, timeout_s)
            response = _count_and_decode(wire_response)
            if isinstance(wire_response, pb.VoteResponse) and wire_response.HasField(
                "leader_endpoint"
            ):
                self._on_endpoint(
                    response.leader, endpoint_from_wire(wire_response.leader_endpoint)
                )
            has_earlier_leader = response.leader != NO_NODE and response.epoch < request.epoch
            self.leader_in_lower_epoch = (
                (response.leader, response.epoch) if has_earlier_leader else None
            )
            self._is_denied = False
            self._post(ResponseReceived(self.node_id, request, response))
        except grpc.aio.AioRpcError as error:
            self.is_silent |= error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
            self._log_denied(error)
            self._post(RequestFailed(self.node_id, request))
        except ValueError as error:
            _log.warning("invalid response from a peer", peer=self.label, error=error)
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
        """Send a fetch, opening a new stream if the current one is closed or busy."""
        stream = self._stream
        if stream is None or stream.is_closed or stream.busy:
            if stream is not None:
                stream.abandon()
            stream = self._stream = _FetchStream(
                self.node_id, self.stub.Fetch(), self._post, self._on_endpoint
            )
        self._request_sent_s = asyncio.get_running_loop().time()
        stream.send(request, wire, timeout_s)

    async def fetch_snapshot(
        self, request: FetchSnapshotRequest, wire: pb.FetchSnapshotRequest, timeout_s: float
    ) -> None:
        """Fetch a chunk, and post the response or failure. A failure closes the stream."""
        call = self._snapshot or self.stub.FetchSnapshot()
        self._snapshot = None
        self._request_sent_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(timeout_s):
                await call.write(wire)
                wire_response = await call.read()
            if not isinstance(wire_response, pb.FetchSnapshotResponse):
                raise ValueError("the snapshot stream ended")
            response = _count_and_decode(wire_response)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError, ValueError) as error:
            _log.debug("failed to fetch a snapshot chunk", peer=self.label, reason=str(error))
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
        refusal = event.response.refusal if isinstance(event, ResponseReceived) else None
        self.has_failed = not isinstance(event, ResponseReceived)
        if isinstance(event, ResponseReceived):
            self.is_silent = False
            self.has_responded = refusal not in _WRONG_PEER
        if _ends_fetch(event):
            self._request_sent_s = None
            is_accepted = refusal is Refusal.NONE
            self._accepted_s = asyncio.get_running_loop().time() if is_accepted else -inf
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
    def is_leader(self) -> bool:
        """Whether the peer recently accepted a fetch, which only a leader does."""
        return asyncio.get_running_loop().time() - self._accepted_s < LEADER_EXPIRY_S

    @property
    def is_connected(self) -> bool:
        return self.channel.get_state() is grpc.ChannelConnectivity.READY

    async def wait_until_connected(self, timeout_s: float) -> bool:
        """Wait for the connection to be established, and return False on timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self.channel.channel_ready()
        except (TimeoutError, grpc.aio.UsageError):
            return False
        return True

    async def wait_until_disconnected(self) -> None:
        """Wait until the connection to the peer is lost."""
        while self.is_connected:
            await self.channel.wait_for_state_change(grpc.ChannelConnectivity.READY)

    async def keep_connected(self, transport: Transport) -> None:
        """Keep the channel connected. Returns when the channel is outdated or closed."""
        with suppress(grpc.aio.UsageError):  # The channel was closed.
            while not transport.is_outdated(self.channel):
                state = self.channel.get_state(try_to_connect=True)
                await self.channel.wait_for_state_change(state)

    async def keep_pinging(self, transport: Transport) -> None:
        """Ping the peer until cancelled, and watch for overdue fetches whenever pings fail."""
        try:
            while True:
                if await transport.wait_lost(self.address, self.channel, self._on_pings_began):
                    _log.info("pings ended", peer=self.label)
                    self.has_pings = False
                    self.is_silent = True
                    self._silence_watch = asyncio.create_task(self._end_silent_streams())
        finally:
            self.has_pings = False
            self._stop_silence_watch()

    def _on_pings_began(self) -> None:
        if not self.is_quiet:
            _log.info("pings began", peer=self.label)
        self.is_quiet = False
        self.has_pings = True
        self.is_silent = False
        self._stop_silence_watch()

    def _stop_silence_watch(self) -> None:
        if self._silence_watch is not None:
            self._silence_watch.cancel()
            self._silence_watch = None

    async def _end_silent_streams(self) -> None:
        """Close the fetch stream whenever a response is overdue.

        This continues for PINGS_RETURN_MS after the stream is first closed.

        Closing the stream once is not enough, because a leader that can send but not receive would
        announce itself again. But this cannot continue forever, or a link that is merely too slow
        for pings could never deliver a large response.
        """
        await self._wait_silent()
        with suppress(TimeoutError):
            async with asyncio.timeout(PINGS_RETURN_MS / 1_000):
                while True:
                    self._request_sent_s = None
                    self.lose_stream(LossReason.PINGS_ENDED)
                    await self._wait_silent()

    async def _wait_silent(self) -> None:
        """Return when a fetch has had no response for LEADER_SILENCE_MS."""
        now_s = asyncio.get_running_loop().time
        while True:
            sent_s = self._request_sent_s
            due_s = (now_s() if sent_s is None else sent_s) + LEADER_SILENCE_MS / 1_000
            await asyncio.sleep(due_s - now_s())
            if sent_s is not None and sent_s == self._request_sent_s:
                return

    def lose_stream(self, reason: LossReason) -> None:
        """End the stream, and post StreamLost."""
        if self._stream is not None:
            self._stream.end(reason)

    async def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        if self._stream is not None:
            self._stream.abandon()
        if self._snapshot is not None:
            self._snapshot.cancel()
        await self.channel.close()


class _FetchStream:
    """A stream that carries one fetch at a time, and posts StreamLost once if it breaks."""

    def __init__(self, peer: NodeId, call: FetchCall, post: Post, on_endpoint: OnEndpoint) -> None:
        self._on_endpoint = on_endpoint
        self.is_closed = False
        self._peer = peer
        self._call = call
        self._post = post
        self._pending_request: FetchRequest | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._read_task = self._loop.create_task(self._read())
        self._write_task: asyncio.Task[None] | None = None

    @property
    def busy(self) -> bool:
        """Whether a fetch is pending."""
        return self._pending_request is not None

    def send(self, request: FetchRequest, wire: pb.FetchRequest, timeout_s: float) -> None:
        assert not self.busy, "one fetch at a time"
        self._pending_request = request
        self._timer = self._loop.call_later(timeout_s, self.end, LossReason.FETCH_TIMEOUT)
        self._write_task = self._loop.create_task(self._write(wire, self._write_task))

    async def _write(self, wire: pb.FetchRequest, before: "asyncio.Task[None] | None") -> None:
        # The response may arrive before the write of the request has completed, and concurrent
        # writes fail.
        if before is not None and not before.done():
            await before
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError):
            await self._call.write(wire)  # If it fails, `_read` gets the error, too.

    async def _read(self) -> None:
        """Read responses and post each one as it arrives."""
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError):
            while isinstance(wire_response := await self._call.read(), pb.FetchResponse):
                self._on_response(wire_response)
        self.end(LossReason.CONNECTION_CLOSED)

    def _on_response(self, wire_response: pb.FetchResponse) -> None:
        request = self._pending_request
        self._pending_request = None
        if self._timer is not None:
            self._timer.cancel()
        if self.is_closed or request is None:
            self.end(LossReason.FETCH_FAILED)  # A response without a request.
            return
        try:
            response = _count_and_decode(wire_response)
            has_endpoint = wire_response.HasField("leader_endpoint")
            endpoint = endpoint_from_wire(wire_response.leader_endpoint) if has_endpoint else None
        except ValueError as error:
            _log.warning("invalid response from a leader", peer=self._peer, error=error)
            self.end(LossReason.FETCH_FAILED)
            return
        if endpoint is not None and response.leader != NO_NODE:
            self._on_endpoint(response.leader, endpoint)
        self._post(ResponseReceived(self._peer, request, response))

    def abandon(self) -> None:
        """Close the stream without posting StreamLost."""
        self.is_closed = True
        self._cancel()

    def end(self, reason: LossReason) -> None:
        """Close the stream and post StreamLost, once."""
        if self.is_closed:
            return
        self.is_closed = True
        self._cancel()
        self._post(StreamLost(self._peer, reason))

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._call.cancel()
        # A read or write on a cancelled call may never complete, so cancel those tasks too.
        self._read_task.cancel()
        if self._write_task is not None:
            self._write_task.cancel()
