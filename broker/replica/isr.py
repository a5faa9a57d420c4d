"""The leader's side of AlterPartition: it asks the active controller to change the ISR.

    leader.py ──ProposeIsr──▶ Partition ──submit──▶ AlterPartition ──gRPC──▶ controller
         ▲                                                │
         └───────────── on_isr_response ◀── IsrResponse ────┘

This module has only the types; `broker/control` implements the interfaces. Source: KIP-497,
KIP-841, KIP-903.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH, Epoch, NodeId, TopicId
from klamm.metadata.records import LogEnd

BROKER_EPOCH_UNKNOWN = -1
"""Stands in for a member's broker epoch, and tells the controller not to check it."""


@dataclass(frozen=True, slots=True)
class IsrMember:
    broker_id: NodeId
    broker_epoch: int
    """The broker epoch that its last fetch had, or BROKER_EPOCH_UNKNOWN."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IsrChange:
    """A proposed ISR, with the epochs of the partition state that it is based on."""

    leader_epoch: Epoch
    partition_epoch: int
    members: tuple[IsrMember, ...]

    @property
    def isr(self) -> tuple[NodeId, ...]:
        return tuple(member.broker_id for member in self.members)


@dataclass(frozen=True, slots=True, kw_only=True)
class IsrResponse:
    """The controller's response to a proposal. The other fields are valid only if `error` is
    NONE."""

    error: ErrorCode
    leader_epoch: Epoch = Epoch(-1)  # noqa: RUF009 - an int
    partition_epoch: int = -1
    isr: tuple[NodeId, ...] = ()


class AlterPartition(Protocol):
    """Sends proposals to the active controller."""

    def submit(
        self,
        topic_id: TopicId,
        partition: int,
        change: IsrChange,
        on_response: Callable[[IsrResponse], None],
    ) -> None:
        """Send a proposal; `on_response` is called exactly once, later, on the event loop.

        The implementation sends proposals of several partitions in one request, with one request in
        flight at a time. It retries for as long as the controller cannot be reached. There is no
        deadline, because the leader has no alternative. A second proposal for a partition is
        answered with OPERATION_NOT_ATTEMPTED while the first is under way.
        """
        ...


class LossReports(Protocol):
    """Reports lost records to the active controller. The outcome shows only in the metadata."""

    @property
    def are_all_received(self) -> bool:
        """Whether the controllers have received all reports of losses."""
        ...

    def report(
        self,
        topic_id: TopicId,
        partition: int,
        leader_epoch: Epoch | None = None,
        *,
        perhaps: bool = False,
        power_failure: tuple[NodeId, ...] | None = None,
        last_epoch: Epoch = NO_EPOCH,
    ) -> None:
        """Report that a replica lacks committed records. Repeated until a controller has received
        it.

        Args:
            leader_epoch: The epoch of the leader that the report is about, or None if it is about
                this broker's own replica.
            perhaps: Whether the log's end only may be missing, because it was not flushed.
            power_failure: If a power failure explains the loss, the replicas whose brokers were
                active at the time.
            last_epoch: In a report about the leader, the epoch of this replica's last batch.
        """
        ...

    def report_end(
        self, topic_id: TopicId, partition: int, leader_epoch: Epoch, end: LogEnd
    ) -> None:
        """Report where this broker's log ends, during a leader epoch that has no leader. The report
        never overtakes earlier loss reports."""
        ...
