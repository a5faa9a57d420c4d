"""Tracks how far each broker has applied the metadata log, and finds the brokers that are stuck.

A broker can keep sending heartbeats although it no longer follows the log, for example after the
controllers were rolled back. It is still elected as a partition leader, but never finds out.

Each heartbeat reports two numbers: the broker's applied offset, and a count of the steps that it
has taken in changes too large to apply at once. A broker makes *progress* when either number
changes. It is *stuck* once its heartbeats have shown no progress for STUCK_MS, although its offset
differed from the committed one all that time. An offset beyond the committed one counts too,
because it comes from a log that was rolled back.

Being stuck is only reported. If a bug stopped the metadata of all brokers, fencing them would also
stop the partitions that still work.

This module does no I/O and reads no clock.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass

from klamm.common.ids import LOG_START, NodeId, Offset
from klamm.metadata.image import BrokerImage

STUCK_MS = 3_000
"""How long a broker that is behind may go without progress."""

HEARTBEAT_GAP_MS_MAX = 2_000
"""The most that the time between two heartbeats adds to a stall. This is the default of
broker.heartbeat.interval.ms. During a longer gap, the broker was probably too busy to do anything,
so its next heartbeat alone must not make it count as stuck."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Report:
    """A broker's latest heartbeat."""

    broker_epoch: Offset
    applied_offset: Offset
    step_count: int
    received_ms: int
    is_behind: bool
    stalled_ms: int
    """How long the broker had been behind without making progress."""


class MetadataProgress:
    """The active controller's view of the brokers' metadata. It starts afresh at each election."""

    def __init__(self) -> None:
        self._reports: dict[NodeId, _Report] = {}

    def clear(self) -> None:
        """Forget all heartbeats. Call this when the controller becomes active or a standby."""
        self._reports.clear()

    def forget_except(self, broker_ids: Container[NodeId]) -> None:
        """Forget the heartbeats of all other brokers, which are no longer registered."""
        self._reports = {
            broker_id: report
            for broker_id, report in self._reports.items()
            if broker_id in broker_ids
        }

    def on_heartbeat(
        self,
        broker: BrokerImage,
        *,
        applied_offset: Offset,
        step_count: int,
        committed_offset: Offset,
        now_ms: int,
    ) -> None:
        """Record a heartbeat.

        Args:
            applied_offset, step_count: The broker's progress, as in the heartbeat.
            committed_offset: The end offset of the controller's committed metadata.
        """
        last = self._find(broker)
        is_behind = applied_offset != committed_offset
        stalled_ms = 0
        if last is not None and last.is_behind and is_behind:
            has_progressed = (applied_offset, step_count) != (last.applied_offset, last.step_count)
            if not has_progressed:
                stalled_ms = last.stalled_ms + min(now_ms - last.received_ms, HEARTBEAT_GAP_MS_MAX)
        self._reports[broker.broker_id] = _Report(
            broker_epoch=broker.broker_epoch,
            applied_offset=applied_offset,
            step_count=step_count,
            received_ms=now_ms,
            is_behind=is_behind,
            stalled_ms=stalled_ms,
        )

    def applied_offset(self, broker: BrokerImage) -> Offset:
        """Return the offset in the broker's last heartbeat, or LOG_START if it has sent none."""
        report = self._find(broker)
        return LOG_START if report is None else report.applied_offset

    def stuck(self, brokers: Mapping[NodeId, BrokerImage]) -> tuple[NodeId, ...]:
        """Return the sorted ids of the unfenced brokers that are stuck."""
        unfenced = (broker for broker in brokers.values() if not broker.fenced)
        return tuple(sorted(broker.broker_id for broker in unfenced if self._is_stuck(broker)))

    def _is_stuck(self, broker: BrokerImage) -> bool:
        report = self._find(broker)
        return report is not None and report.stalled_ms >= STUCK_MS

    def _find(self, broker: BrokerImage) -> _Report | None:
        """Return the last heartbeat of this broker epoch, if there is one."""
        report = self._reports.get(broker.broker_id)
        is_current = report is not None and report.broker_epoch == broker.broker_epoch
        return report if is_current else None
