"""Keeps one CheckIn call open at every controller, whether or not there is a leader.

    broker ── how far it has applied the log, and which clocks look wrong ──▶ controller
           ◀─ a few seconds later: the controller's time ────────────────────

The call fails when its controller stops, so a restarted controller hears from the broker at once.
`controller/raft/claims.py` says why that matters.
"""

import asyncio
from collections.abc import Callable

from broker.agreed_time import AgreedTime, Reading
from klamm import node
from klamm.common.clock import Clock
from klamm.common.errors import KlammError
from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.controller_client.client import ControllerClient
from klamm.rpc import check_ins
from klamm.telemetry import metrics
from klamm.v1 import quorum_pb2 as pb

RETRY_S = 0.2
"""The pause after a failed call, and between two looks for new addresses."""

WRONG_MS = 5_000
"""A clock is reported as wrong if it differs from the agreed time by this much."""

UNCONFIRMED_MS = 15_000
"""How long after its start a broker reports that it has not heard from a majority."""


class CheckIns:
    """The calls of one broker."""

    def __init__(
        self,
        client: ControllerClient,
        caller: pb.Caller,
        clock: Clock,
        agreed: AgreedTime,
        applied: Callable[[], OffsetAndEpoch | None],
        *,
        ignores_acls: bool,
    ) -> None:
        """
        Args:
            clock: The machine's clocks, which keep running while the process is paused.
            applied: Returns the end of the applied metadata, or None to claim nothing.
        """
        self._client = client
        self._caller = caller
        self._clock = clock
        self._agreed = agreed
        self._applied = applied
        self._ignores_acls = ignores_acls
        self._started_ms = clock.monotonic_ms()

    async def run(self) -> None:
        """Call each known address, until cancelled."""
        calls: dict[str, asyncio.Task[None]] = {}
        try:
            while True:
                addresses = self._client.controllers.connections.addresses
                for address in addresses:
                    if address not in calls:
                        calls[address] = asyncio.create_task(self._call(address), name="check-in")
                for address, call in list(calls.items()):
                    if call.done():
                        calls.pop(address).result()
                await asyncio.sleep(RETRY_S)
        finally:
            await node.cancel_and_wait(calls.values())

    async def _call(self, address: str) -> None:
        """Check in again and again, until the client has forgotten the address."""
        may_wait = False
        while address in self._client.controllers.connections.addresses:
            may_wait = await self._check_in(address, may_wait=may_wait)
            if not may_wait:
                await asyncio.sleep(RETRY_S)

    async def _check_in(self, address: str, *, may_wait: bool) -> bool:
        """Returns whether the controller has told its time."""
        request = pb.CheckInRequest(
            caller=self._caller,
            clock_report=self._report(),
            may_wait=may_wait,
            ignores_acls=self._ignores_acls,
        )
        if (applied := self._applied()) is not None:
            request.applied.offset = applied.offset
            request.applied.epoch = applied.epoch
        sent_ms = self._clock.monotonic_ms()
        try:
            response = await self._client.check_in(address, request)
        except KlammError:
            return False  # The session and the metadata follower report unreachable controllers.
        now_ms = self._clock.monotonic_ms()
        # After a pause of this process, the response may have been waiting for hours.
        if response.error or now_ms - sent_ms > check_ins.VALID_MS:
            return False
        reading = Reading(
            received_ms=now_ms,
            # A controller of an earlier release tells no time, and so contradicts nobody.
            timestamp_ms=response.timestamp_ms or self._clock.wall_ms(),
            voters=frozenset(map(NodeId, response.voter_ids)),
            log_end=OffsetAndEpoch(Epoch(response.log_end.epoch), Offset(response.log_end.offset)),
        )
        self._agreed.on_reading(NodeId(response.responder_id), reading)
        return True

    def _differences(self) -> tuple[int, dict[NodeId, int]] | None:
        """How far this broker's and each voter's clock are ahead; None without an agreed time."""
        if self._agreed.offsets is None:
            return None
        now_ms = self._clock.monotonic_ms()
        own_ms = self._clock.wall_ms() - now_ms
        likely_ms = self._agreed.offsets.nearest_to(own_ms)
        voters = self._agreed.voter_offsets(now_ms)
        return own_ms - likely_ms, {voter: ms - likely_ms for voter, ms in voters.items()}

    def _report(self) -> pb.ClockReport | None:
        if (differences := self._differences()) is None:
            is_late = self._clock.monotonic_ms() - self._started_ms >= UNCONFIRMED_MS
            return pb.ClockReport(is_unconfirmed=True) if is_late else None
        own_ms, voters = differences
        wrong_voters = {int(voter): ms for voter, ms in voters.items() if abs(ms) >= WRONG_MS}
        if abs(own_ms) < WRONG_MS:
            own_ms = 0
        if not own_ms and not wrong_voters:
            return None
        return pb.ClockReport(ahead_ms=own_ms, voters_ahead_ms=wrong_voters)

    def update_gauges(self, expiry_delay_ms: int) -> None:
        """Update the metrics. Called before they are scraped."""
        metrics.BROKER_CLOCK_AHEAD.clear()
        if (differences := self._differences()) is None:
            expiry_delay_ms = self._clock.monotonic_ms() - self._started_ms
        else:
            own_ms, voters = differences
            own_name = f"broker-{self._caller.node_id}"
            metrics.BROKER_CLOCK_AHEAD.labels(own_name).set(own_ms / 1_000)
            for voter, ahead_ms in voters.items():
                metrics.BROKER_CLOCK_AHEAD.labels(f"controller-{voter}").set(ahead_ms / 1_000)
        metrics.BROKER_EXPIRY_DELAY.set(expiry_delay_ms / 1_000)
