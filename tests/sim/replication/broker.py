"""One broker with at most one replica: the real rules, around a modelled disk.

This is a model of the shell in `broker/replica`: of `ReplicaManager`, `Partition`, `LossDetector`
and `Checkpoints`. If these change when they ask the rules, or what they save, change this, too.

A process of the released version (commit 6beb3b15) runs the same rules, but treats a record as
flushed as soon as it has written it.
"""

from dataclasses import dataclass
from functools import cache
from uuid import UUID

from broker.replica import follower, leader, loss_verdict
from broker.replica.directory_state import State
from broker.replica.follower import FollowerState, PartitionResponse
from broker.replica.leader import ActiveBrokers, LeaderState
from broker.replica.loss_verdict import Evidence, LossVerdict, ReplicaStatus, SavedLogState
from controller.plan.losses import LostReplica, ReportedEnd
from klamm.common.ids import LOG_START, NO_EPOCH, NO_NODE, Epoch, NodeId, Offset, TopicId
from klamm.metadata.records import LogEnd, PartitionImage
from klamm.storage.epochs import EpochChain

TOPIC = TopicId(UUID(int=7))
NOW_MS = 0
"""Time stands still. The event that lets a follower lag moves its last fetch into the past."""
LAG_TIME_MAX_MS = 30_000

Log = tuple[Epoch, ...]
"""The leader epoch of each record. With its offset, that identifies the record."""


@cache
def epochs_of(log: Log) -> EpochChain:
    chain = EpochChain()
    for epoch in log:
        chain = chain.append(epoch, 1)
    return chain


@dataclass
class Disk:
    """What outlasts a broker's process."""

    directory: int
    log: Log | None = None
    """None if the partition has no directory. Records beyond `flushed` are in the page cache."""
    flushed: int = 0
    saved_high_watermark: Offset | None = None
    has_checkpoint: bool = False
    broker_epoch: Offset = Offset(-1)  # noqa: RUF009 - an int
    active_brokers: tuple[NodeId, ...] | None = None
    is_clean: bool = False
    """The last process has shut down gracefully."""
    has_old_boot_id: bool = False
    is_of_released_version: bool = False
    """The file `boot-id` lacks its second line."""

    @property
    def end_offset(self) -> Offset:
        return Offset(len(self.log or ()))


@dataclass
class Process:
    """What a running broker has in memory."""

    me: NodeId
    broker_epoch: Offset
    is_released_version: bool
    has_lost_power: bool
    high_watermark: Offset
    former_high_watermark: Offset
    was_damaged: bool = False
    are_losses_reported: bool = False
    is_active: bool = False
    image: PartitionImage | None = None
    """The one from which the replica has its role."""
    leading: LeaderState | None = None
    following: FollowerState | None = None
    reports: tuple[LostReplica | ReportedEnd, ...] = ()
    """The reports that are on their way to the controllers."""
    has_log_failed: bool = False
    """A disk error has taken the replica offline: it neither leads nor follows."""
    has_failed_in_this_epoch: bool = False

    def send(self, report: LostReplica | ReportedEnd) -> None:
        if report not in self.reports:
            self.reports = (*self.reports, report)

    def take(self, step: leader.Step) -> None:
        """Apply a step of the leader. Its proposal stays in its state until it is delivered."""
        self.leading = step[0]
        self.high_watermark = self.leading.high_watermark


def start(
    me: NodeId,
    broker_epoch: Offset,
    disk: Disk,
    image: PartitionImage | None,
    *,
    is_released_version: bool,
) -> Process:
    """Check the log of a broker that has just registered."""
    saved = disk.saved_high_watermark
    process = Process(
        me,
        broker_epoch,
        is_released_version,
        has_lost_power=disk.has_old_boot_id and not disk.is_clean,
        high_watermark=min(saved or LOG_START, disk.end_offset),
        former_high_watermark=saved or LOG_START,
    )
    disk.broker_epoch = broker_epoch
    disk.is_clean = False
    disk.has_old_boot_id = process.has_lost_power
    if is_released_version:
        disk.is_of_released_version = True
    elif disk.is_of_released_version:
        flush_when_upgraded(disk)
    if image is None or me not in image.replicas:
        return process
    evidence = Evidence(
        State.ABSENT if disk.log is None else State.LOADED,
        is_checked=False,
        end_offset=disk.end_offset,
        saved=None if saved is None else SavedLogState(saved),
        is_loss_accepted=image.awaits_unclean_election,
        is_disk_new=not disk.has_checkpoint,
        has_lost_power=process.has_lost_power,
        may_lack_writes=process.has_lost_power,
        has_flushed_first=not disk.is_of_released_version,
    )
    process.was_damaged = loss_verdict.judge(evidence) is LossVerdict.DAMAGED
    active = image.replicas if disk.active_brokers is None else disk.active_brokers
    previously_active = tuple(replica for replica in image.replicas if replica in active)
    standing = ReplicaStatus.of(image, me)._replace(previously_active=previously_active)
    _report_loss(process, evidence, standing)
    return process


def flush_when_upgraded(disk: Disk) -> None:
    """As `LogDirectory._rewrite_unflushed`."""
    disk.flushed = disk.end_offset


def _report_loss(process: Process, evidence: Evidence, standing: ReplicaStatus) -> None:
    report = loss_verdict.report_for(evidence, standing)
    if report is not None:
        process.send(LostReplica(TOPIC, 0, None, report.perhaps, report.power_failure))


def fail_log(process: Process) -> None:
    """As `Partition.take_offline`."""
    process.has_log_failed = True
    process.has_failed_in_this_epoch = True
    process.leading = None
    process.following = None
    _report_failed_log(process)


def _report_failed_log(process: Process) -> None:
    assert process.image is not None, "it has a replica"
    standing = ReplicaStatus.of(process.image, process.me)
    standing = standing._replace(may_join=process.has_failed_in_this_epoch)
    _report_loss(process, _evidence(process), standing)


def _evidence(process: Process) -> Evidence:
    return Evidence(
        State.IN_USE,
        is_checked=True,
        has_failed=process.has_log_failed,
        was_damaged=process.was_damaged,
    )


def append(process: Process, disk: Disk, active: ActiveBrokers) -> None:
    """The leader appends a record. Followers can fetch it at once."""
    assert process.leading is not None, "it leads"
    disk.log = (*(disk.log or ()), process.leading.epoch_state.leader_epoch)
    process.take(leader.on_appended(process.leading, disk.end_offset, NOW_MS, active))
    if process.is_released_version:
        on_flush_ended(process, disk, active)


def on_flush_ended(process: Process, disk: Disk, active: ActiveBrokers) -> None:
    if process.leading is not None:
        flushed_offset = _flushed_offset(process, disk)
        process.take(leader.on_flushed(process.leading, flushed_offset, NOW_MS, active))


def _flushed_offset(process: Process, disk: Disk) -> Offset:
    """The offset that the rules take for flushed."""
    return disk.end_offset if process.is_released_version else Offset(disk.flushed)


def durable_high_watermark(process: Process, disk: Disk) -> Offset:
    """As `Partition.durable_high_watermark`."""
    limit = max(_flushed_offset(process, disk), process.former_high_watermark)
    return min(process.high_watermark, limit)


def checkpoint(process: Process, disk: Disk) -> None:
    disk.saved_high_watermark = None if disk.log is None else durable_high_watermark(process, disk)
    disk.is_of_released_version = process.is_released_version
    disk.has_checkpoint = True
    disk.has_old_boot_id = False


def publish(
    process: Process,
    disk: Disk,
    image: PartitionImage | None,
    active: ActiveBrokers,
    min_insync: int | None,
) -> None:
    """Apply the metadata to a running broker."""
    has_become_active = process.me in active and not process.is_active
    process.is_active = process.me in active
    if process.are_losses_reported:
        disk.active_brokers = tuple(active)
    if image is None or process.me not in image.replicas:
        _delete(process, disk)
        return
    if disk.log is None and not process.are_losses_reported:
        return
    disk.log = disk.log or ()
    has_changed = image is not process.image
    if has_changed:
        _give_role(process, disk, image, active, min_insync)
    if process.leading is not None:  # The broker does that when other brokers are active.
        process.take(leader.on_time_passed(process.leading, NOW_MS, active))
    if process.has_log_failed:  # The broker repeats that as time passes.
        _report_failed_log(process)
    if image.leader == NO_NODE and (has_changed or has_become_active):
        _report_end(process, disk, image)


def _delete(process: Process, disk: Disk) -> None:
    disk.log = None
    disk.flushed = 0
    disk.saved_high_watermark = None
    process.image = None
    process.has_log_failed = False
    process.has_failed_in_this_epoch = False
    process.leading = None
    process.following = None
    process.high_watermark = LOG_START
    _forget_former_losses(process)


def _forget_former_losses(process: Process) -> None:
    process.former_high_watermark = LOG_START
    process.was_damaged = False


def _give_role(
    process: Process,
    disk: Disk,
    image: PartitionImage,
    active: ActiveBrokers,
    min_insync: int | None,
) -> None:
    is_same_epoch = process.image is not None and process.image.leader_epoch == image.leader_epoch
    was_offline = process.image is None or process.image.leader == NO_NODE
    process.image = image
    if is_same_epoch:
        if process.leading is not None:
            process.take(leader.on_metadata(process.leading, image, min_insync, NOW_MS, active))
        return
    process.leading = None
    process.following = None
    process.has_failed_in_this_epoch = False
    if process.has_log_failed:
        return
    if image.leader != process.me:
        process.following = FollowerState(
            leader=image.leader,
            leader_epoch=image.leader_epoch,
            partition_epoch=image.partition_epoch,
            high_watermark=process.high_watermark,
            unclean_epoch=image.unclean_epoch,
        )
        return
    if was_offline and may_lead_from_outside(image):
        flush_when_elected(disk)
    _forget_former_losses(process)
    process.take(
        leader.become_leader(
            image,
            me=process.me,
            end_offset=disk.end_offset,
            flushed_offset=_flushed_offset(process, disk),
            high_watermark=process.high_watermark,
            min_insync=min_insync,
            lag_time_max_ms=LAG_TIME_MAX_MS,
            now_ms=NOW_MS,
            active_brokers=active,
        )
    )


def may_lead_from_outside(image: PartitionImage) -> bool:
    """Whether a recovery or a person has elected a replica, which need not have been complete."""
    return max(image.recovery_epoch, image.unclean_epoch) != NO_EPOCH


def flush_when_elected(disk: Disk) -> None:
    """A broker needs a moment for this. A power failure in that moment is a named exception."""
    disk.flushed = disk.end_offset


def _report_end(process: Process, disk: Disk, image: PartitionImage) -> None:
    reporters = ((end.replica, end.broker_epoch) for end in image.recovery.ends)
    is_needed = loss_verdict.is_end_needed(
        image, is_active=process.is_active, has_lost_power=process.has_lost_power
    )
    if not is_needed or (process.me, process.broker_epoch) in reporters:
        return
    evidence = _evidence(process)
    if loss_verdict.is_end_withheld(evidence, is_awaited=process.me in image.recovery.awaited):
        return
    highest = max(process.high_watermark, process.former_high_watermark)
    end = LogEnd(
        process.me,
        process.broker_epoch,
        epochs_of(disk.log or ()).last_epoch,
        disk.end_offset,
        LOG_START if process.has_log_failed else highest,
        loss_verdict.is_end_damaged(evidence),
    )
    process.send(ReportedEnd(TOPIC, 0, image.leader_epoch, end))


def flush_before_fetch(process: Process, disk: Disk) -> None:
    """As the state FLUSHING of `FetchPlan`."""
    if not process.is_released_version:
        disk.flushed = disk.end_offset


def fetch(
    process: Process, disk: Disk, leading: Process, leaders_log: Log, active: ActiveBrokers
) -> None:
    """A follower fetches once, and applies the response: the records of one leader epoch. They
    stay in the page cache until its next flush."""
    assert process.following is not None, "it follows"
    assert leading.leading is not None, "it leads"
    flush_before_fetch(process, disk)
    log = disk.log or ()
    own = epochs_of(log)
    shared = epochs_of(leaders_log).end_of(own.last_epoch)
    has_diverged = bool(log) and (shared.epoch < own.last_epoch or shared.offset < own.end_offset)
    records: Log = ()
    if not has_diverged:
        request = leader.FollowerFetch(
            broker_id=process.me,
            broker_epoch=process.broker_epoch,
            fetch_offset=own.end_offset,
        )
        leading.take(leader.on_follower_fetched(leading.leading, request, NOW_MS, active))
        rest = leaders_log[len(log) :]
        records = tuple(epoch for epoch in rest if epoch == rest[0])
    response = PartitionResponse(
        position=follower.position_of(process.following, own),
        high_watermark=leading.high_watermark,
        diverging=shared if has_diverged else None,
        has_records=bool(records),
    )
    _forget_former_losses(process)
    state, effects = follower.on_fetch_response(process.following, response, own)
    for effect in effects:
        match effect:
            case follower.AppendRecords():
                disk.log = log + records
                state = follower.on_caught_up_to(state, disk.end_offset, response.high_watermark)
            case follower.TruncateTo(offset):
                truncate(process, disk, offset)
            case follower.ReportLeader():
                process.send(LostReplica(TOPIC, 0, state.leader_epoch, last_epoch=own.last_epoch))
            case _:
                raise AssertionError(f"no log of this model begins later: {effect}")
    process.following = state
    process.high_watermark = state.high_watermark


def truncate(process: Process, disk: Disk, offset: Offset) -> None:
    disk.log = (disk.log or ())[:offset]
    disk.flushed = min(disk.flushed, offset)
    if process.are_losses_reported and disk.saved_high_watermark is not None:
        disk.saved_high_watermark = min(disk.saved_high_watermark, offset)
