"""Handles the brokers' check-ins: passes on their claims, and keeps their reports about clocks."""

import asyncio

from controller.quorum.driver import QuorumDriver
from controller.quorum.wire.messages import offset_and_epoch_from_wire, offset_and_epoch_to_wire
from controller.raft import claims
from controller.raft.events import ClaimReceived
from klamm.common.clock import Clock
from klamm.common.ids import NO_NODE, NodeId
from klamm.rpc import check_ins
from klamm.v1 import quorum_pb2 as pb

REPORTS_MAX = 100
"""The most brokers whose reports are kept. Further ones are ignored."""

REPORTED_VOTERS_MAX = 64


class CheckIns:
    """The check-ins at one controller."""

    def __init__(self, driver: QuorumDriver, clock: Clock) -> None:
        self._driver = driver
        self._clock = clock
        self._reports: dict[int, tuple[int, pb.ClockReport]] = {}
        """By broker: when its report lapses, and the report."""

    async def respond(self, request: pb.CheckInRequest) -> pb.CheckInResponse:
        """Handle a request from this cluster.

        Raises:
            ValueError: A field is invalid.
        """
        broker_id = NodeId(request.caller.node_id)
        applied = offset_and_epoch_from_wire(request.applied)
        if claims.is_news(self._driver.state, broker_id, applied):
            self._driver.post(ClaimReceived(broker_id, applied, check_ins.VALID_MS))
        self._note_report(broker_id, request)
        if request.may_wait:
            has_leader = self._driver.state.leader != NO_NODE
            wait_ms = check_ins.WAIT_MS if has_leader else check_ins.LEADERLESS_WAIT_MS
            await asyncio.sleep(wait_ms / 1_000)
        state = self._driver.state
        return pb.CheckInResponse(
            responder_id=state.config.me,
            timestamp_ms=self._clock.wall_ms(),
            voter_ids=state.voters.ids,
            log_end=offset_and_epoch_to_wire(state.log.end),
        )

    def _note_report(self, broker_id: NodeId, request: pb.CheckInRequest) -> None:
        self._reports.pop(broker_id, None)
        if not request.HasField("clock_report"):
            return
        if len(request.clock_report.voters_ahead_ms) > REPORTED_VOTERS_MAX:
            raise ValueError("too many voters")
        self._forget_lapsed()
        if len(self._reports) < REPORTS_MAX:
            until_ms = self._clock.monotonic_ms() + check_ins.VALID_MS
            self._reports[broker_id] = until_ms, request.clock_report

    def clock_reports(self) -> dict[int, pb.ClockReport]:
        """The current reports, by broker id."""
        self._forget_lapsed()
        return {broker_id: report for broker_id, (_, report) in self._reports.items()}

    def _forget_lapsed(self) -> None:
        now_ms = self._clock.monotonic_ms()
        self._reports = {key: kept for key, kept in self._reports.items() if kept[0] > now_ms}
