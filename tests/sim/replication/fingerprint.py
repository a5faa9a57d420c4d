"""Which states of the world count as equal, so that the search visits only one of them.

The rules compare epochs, but do not compute with them. So leader epochs are replaced by their
ranks, and of a broker epoch it only matters whether it is the present one. Everything else is kept.
"""

from collections.abc import Hashable, Mapping

from broker.replica.leader import LeaderState
from controller.plan.losses import LostReplica, ReportedEnd
from klamm.common.ids import NO_EPOCH, NodeId
from klamm.metadata.records import LogEnd
from tests.sim.replication.broker import Disk, Process
from tests.sim.replication.world import BROKERS, World, records_of


def fingerprint(world: World) -> int:
    """A hash of 64 bits. Among ten million states, two collide in one of 400,000 searches."""
    return hash(_Describer(world).describe())


class _Describer:
    def __init__(self, world: World) -> None:
        self._world = world
        registered = world.metadata.view.image.brokers
        self._registered = {node: registered[node] for node in BROKERS}
        self._rank: Mapping[int | None, int | None] = {
            None: None,
            **{epoch: rank for rank, epoch in enumerate(sorted(self._leader_epochs()))},
        }

    def _disks(self) -> tuple[Disk, ...]:
        return (*self._world.disks.values(), *self._world.backups.values())

    def _leader_epochs(self) -> set[int]:
        world = self._world
        partition = world.partition
        epochs = {NO_EPOCH, partition.leader_epoch, partition.unclean_epoch}
        epochs.add(partition.recovery_epoch)
        epochs.update(end.last_epoch for end in partition.recovery.ends)
        epochs.update(debt.record[1] for debt in world.ledger.debts)
        for disk in self._disks():
            epochs.update(disk.log or ())
        for process in world.running.values():
            for report in process.reports:
                last = (
                    report.end.last_epoch if isinstance(report, ReportedEnd) else report.last_epoch
                )
                epochs.update(epoch for epoch in (report.leader_epoch, last) if epoch is not None)
        return set(epochs)

    def describe(self) -> Hashable:
        world = self._world
        rank = self._rank
        partition = world.partition
        recovery = partition.recovery
        debts = ((debt.record[0], rank[debt.record[1]], *debt[1:]) for debt in world.ledger.debts)
        # A lost record matters only as long as a disk has it.
        lost = (
            (offset, rank[epoch])
            for offset, epoch in world.ledger.lost
            if any((offset, epoch) in records_of(disk.log) for disk in self._disks())
        )
        return (
            world.settings,
            world.has_replaced_disk,
            world.has_had_failed_log,
            world.released,
            world.spared,
            world.ledger.replaced,
            tuple(debts),
            frozenset(lost),
            (partition.replicas, partition.adding, partition.removing, partition.leader),
            (frozenset(partition.isr), frozenset(partition.elr), frozenset(partition.lost)),
            (rank[partition.leader_epoch], rank[partition.unclean_epoch]),
            (rank[partition.recovery_epoch], partition.last_known_leader),
            (recovery.awaited, recovery.unfit, recovery.witness),
            tuple(map(self._end, recovery.ends)),
            tuple(map(self._broker, BROKERS)),
        )

    def _is_present(self, node: NodeId, broker_epoch: int) -> bool | None:
        return None if broker_epoch < 0 else broker_epoch == self._registered[node].broker_epoch

    def _end(self, end: LogEnd) -> Hashable:
        is_present = self._is_present(end.replica, end.broker_epoch)
        return end.replica, is_present, self._rank[end.last_epoch], *end[3:]

    def _broker(self, node: NodeId) -> Hashable:
        world = self._world
        registration = self._registered[node]
        process = world.running.get(node)
        backup = world.backups.get(node)
        return (
            (registration.fenced, registration.in_controlled_shutdown, registration.log_dirs),
            self._disk(node, world.disks[node]),
            backup and self._disk(node, backup),
            process and self._process(process),
        )

    def _disk(self, node: NodeId, disk: Disk) -> Hashable:
        return (
            None if disk.log is None else tuple([self._rank[epoch] for epoch in disk.log]),
            (disk.directory, disk.flushed, disk.saved_high_watermark, disk.has_checkpoint),
            (disk.active_brokers, disk.is_clean, disk.has_old_boot_id and not disk.is_clean),
            (self._is_present(node, disk.broker_epoch), disk.is_of_released_version),
        )

    def _process(self, process: Process) -> Hashable:
        """The state of a follower, and the image, follow from the partition's metadata."""
        return (
            (process.has_lost_power, process.was_damaged, process.are_losses_reported),
            (process.high_watermark, process.former_high_watermark),
            (process.has_log_failed, process.has_failed_in_this_epoch),
            tuple(map(self._report, process.reports)),
            process.leading and self._leading(process.leading),
        )

    def _report(self, report: LostReplica | ReportedEnd) -> Hashable:
        if isinstance(report, ReportedEnd):
            return self._rank[report.leader_epoch], self._end(report.end)
        epochs = self._rank[report.leader_epoch], self._rank[report.last_epoch]
        return epochs, report.perhaps, report.power_failure

    def _leading(self, state: LeaderState) -> Hashable:
        proposal = state.epoch_state.proposal
        members = () if proposal is None else proposal.change.members
        followers = (
            (
                self._is_present(follower.broker_id, follower.broker_epoch),
                (follower.end_offset, follower.leader_end_at_fetch),
                (follower.last_caught_up_ms, follower.last_fetch_ms),
            )
            for follower in state.followers
        )
        return (
            (state.epoch_state.epoch_start_offset, state.flushed_offset),
            frozenset(
                (member.broker_id, self._is_present(member.broker_id, member.broker_epoch))
                for member in members
            ),
            tuple(followers),
        )
