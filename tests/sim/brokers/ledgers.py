"""Watches the simulated brokers, and holds them to what replication promises (`tests.sim.promise`).

    logs and high watermarks ────────┐
    the controllers' decisions ──────┼──▶ an `Account` for each partition ──▶ its `Ledger`
    faults, and what people do ──────┘

It only looks: it draws no random number, and uses no file operation of a broker's disk, so it may
be called within one.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from broker.replica.disk.log_directory import PARTITION_METADATA, _encode_partition_metadata
from broker.replica.disk.marks import recreated_topic_ids
from broker.replica.partition import Partition
from klamm.common.ids import LOG_START, NO_EPOCH, NO_NODE, Epoch, NodeId, Offset, TopicId
from klamm.common.ids import TopicPartition as Name
from klamm.metadata.image import PartitionImage
from klamm.storage.epochs import EpochChain
from klamm.storage.log import Log
from tests.sim import promise
from tests.sim.brokers.broker import DATA, SimBroker
from tests.sim.brokers.world import BROKERS, BrokersWorld
from tests.sim.disk import SimFiles
from tests.sim.promise import BrokenPromiseError, Ledger, Promise

KNOWN_S = 0.5
"""After this time, all other brokers have written to their disks that a broker is active."""
FLUSH_S = 0.1
"""Within this time, a leader that was elected from outside the ISR has flushed its log."""
REPORT_S = 1.0
"""Within this time, active brokers report where their logs end, and the controllers act on that."""


class Place(NamedTuple):
    topic_id: TopicId
    name: Name


class Record(NamedTuple):
    """Its offset and leader epoch identify a record, and all records before it."""

    offset: Offset
    epoch: Epoch


@dataclass(frozen=True, slots=True)
class Contents:
    """The records of some logs. Those before a log's start count, since they were deleted on
    purpose; but not those with a later epoch than the log had there, if it knows that epoch."""

    logs: tuple[EpochChain, ...]

    def __contains__(self, record: object) -> bool:
        assert isinstance(record, Record)
        return any(
            log.start.epoch == NO_EPOCH or record.epoch <= log.start.epoch
            if record.offset < log.start_offset
            else record.offset < log.end_offset and log.latest_at(record.offset) == record.epoch
            for log in self.logs
        )


def records_of(log: EpochChain, start: Offset, end: Offset) -> list[Record]:
    offsets = map(Offset, range(max(start, log.start_offset), min(end, log.end_offset)))
    return [Record(offset, log.latest_at(offset)) for offset in offsets]


@dataclass(slots=True)
class Deletion:
    """A DeleteRecords request that has succeeded."""

    records: list[Record]
    replaced: set[NodeId] = field(default_factory=set)
    """The brokers that have got an older or emptied disk since."""


@dataclass(slots=True)
class Account:
    """What has been seen of one partition."""

    row: PartitionImage
    ledger: Ledger = field(default_factory=Ledger)
    leader_epoch: Epoch = NO_EPOCH
    """That of the last leader that was seen or chosen. Earlier leaders no longer count."""
    contradicted: set[Record] = field(default_factory=set)
    """The records that were contradicted at a power failure since a leader was last seen. They are
    excused only if an unclean recovery begins. For membership only."""
    is_flushing: bool = False
    """A leader was elected from outside the ISR, and none has led for FLUSH_S since."""
    leads_since_s: float = 0.0
    """When the leader of `leader_epoch` was first seen or chosen."""
    led_at_s: float = 0.0
    """When its last leader was removed."""
    may_be_deleted_before: Offset = LOG_START
    """The largest offset of any DeleteRecords request."""
    deletions: list[Deletion] = field(default_factory=list)
    has_new_disk: bool = False
    """A replica has got an older or emptied disk since all were in sync."""


class Ledgers:
    """The accounts of all partitions. A broken promise fails the run."""

    def __init__(self, world: BrokersWorld) -> None:
        self.world = world
        self._accounts: dict[Place, Account] = {}
        self._inactive_at_s = dict.fromkeys(BROKERS, 0.0)
        """When each broker was last seen to be down or fenced."""
        self._unheard_at_s = dict.fromkeys(BROKERS, 0.0)
        """The same, or without an active controller."""
        self._served_at_s = dict.fromkeys(BROKERS, 0.0)
        """When each broker was last seen to run, and not to be fenced."""
        check_leases = world.controllers.on_written

        def on_written() -> None:
            check_leases()
            self._on_decision()

        world.controllers.on_written = on_written

    def __iter__(self) -> Iterator[tuple[Place, Account]]:
        return iter(list(self._accounts.items()))

    # Where the records are.

    def replica(self, place: Place, node_id: NodeId) -> Partition | None:
        """The replica on this broker, if that runs and has given it a role."""
        broker = self.world.brokers.get(node_id)
        found = broker.replicas.partition(*place.name) if broker and broker.replicas else None
        return found if found and found.is_usable and found.topic_id == place.topic_id else None

    def leader(self, place: Place) -> tuple[NodeId, Partition] | None:
        """The latest replica that acts as the leader, whatever the controllers think by now."""
        found = None
        leader_epoch = self._accounts[place].leader_epoch
        for node_id in BROKERS:
            replica = self.replica(place, node_id)
            if replica and replica.leader is not None and replica.leader_epoch >= leader_epoch:
                found = node_id, replica
                leader_epoch = replica.leader_epoch
        return found

    def _log(self, place: Place, node_id: NodeId) -> EpochChain:
        """The log on this broker, also if it is down."""
        replica = self.replica(place, node_id)
        return replica.log.epochs if replica else _stored(self.world.brokers[node_id].files, place)

    def _contents(self, place: Place, brokers: tuple[NodeId, ...]) -> Contents:
        return Contents(tuple(self._log(place, node_id) for node_id in brokers))

    def _is_serving(self, broker: SimBroker) -> bool:
        known = self.world.controllers.image.brokers.get(broker.id)
        return known is not None and known.active and known.broker_epoch == broker.uptime

    def _have_reported(self) -> frozenset[NodeId]:
        """The brokers that have had the time to report their logs."""
        since_s = self.world.loop.time() - REPORT_S
        return frozenset(node_id for node_id in BROKERS if self._unheard_at_s[node_id] < since_s)

    # What can be seen at any time.

    def look(self) -> None:
        """Note what has been committed, and check the leaders."""
        now_s = self.world.loop.time()
        for broker in self.world.brokers.values():
            if self._is_serving(broker):
                self._served_at_s[broker.id] = now_s
            else:
                self._inactive_at_s[broker.id] = now_s
            if not (self._is_serving(broker) and self.world.reaches_active(broker)):
                self._unheard_at_s[broker.id] = now_s
        for place, account in self:
            with self._checking(place):
                if leader := self.leader(place):
                    self._look_at_leader(place, account, *leader)
                    self._look_at_deletions(place, account, *leader)
                self._look_at_isr(place, account)

    @contextmanager
    def _checking(self, place: Place) -> Iterator[None]:
        """The caller may be a broker's code, which must not get the error."""
        try:
            yield
        except AssertionError as error:
            row = self._accounts[place].row
            error.args = (f"{place.name} at {self.world.loop.time():.2f} s: {error}; {row}",)
            self.world.found(error)

    def _look_at_leader(
        self, place: Place, account: Account, node_id: NodeId, leader: Partition
    ) -> None:
        now_s = self.world.loop.time()
        log = leader.log.epochs
        others = account.row.replicas if node_id in account.ledger.replaced else ()
        ledger = account.ledger.on_leader(node_id, Contents((log,)), self._contents(place, others))
        account.ledger = ledger.on_committed(records_of(log, LOG_START, leader.high_watermark))
        if leader.leader_epoch != account.leader_epoch:
            account.leads_since_s = now_s
        if leader.leader_epoch == account.row.leader_epoch:
            account.is_flushing &= now_s - account.leads_since_s < FLUSH_S
        account.leader_epoch = leader.leader_epoch
        if account.row.leader == node_id:
            account.contradicted.clear()

    def _look_at_deletions(
        self, place: Place, account: Account, node_id: NodeId, leader: Partition
    ) -> None:
        start = leader.log_start_offset
        assert start <= account.may_be_deleted_before, f"nobody has deleted the records to {start}"
        # By their epochs, since the offsets are used again if the deleted records were lost.
        served = set(records_of(leader.log.epochs, start, leader.log.end_offset))
        for deletion in list(account.deletions):
            if back := served.intersection(deletion.records):
                account.deletions.remove(deletion)
                promise.check_deletion(node_id, deletion.replaced, min(back))

    def _in_sync(self, place: Place, account: Account) -> dict[NodeId, Partition]:
        replicas = {node_id: self.replica(place, node_id) for node_id in account.row.isr}
        return {node_id: replica for node_id, replica in replicas.items() if replica}

    def _look_at_isr(self, place: Place, account: Account) -> None:
        in_sync = self._in_sync(place, account)
        starts = (replica.log.log_start_offset for replica in in_sync.values())
        start = max(starts, default=LOG_START)
        promise.check_agreement(
            {
                node_id: records_of(replica.log.epochs, start, replica.high_watermark)
                for node_id, replica in in_sync.items()
            }
        )
        if len(in_sync) == len(account.row.replicas) and not account.ledger.replaced:
            account.has_new_disk = False

    # The controllers' decisions.

    def _on_decision(self) -> None:
        image = self.world.controllers.image
        accounts = {}
        for topic in image.topics.by_id.values():
            for row in topic.partitions:
                place = Place(topic.topic_id, Name(topic.name, row.partition))
                account = self._accounts.get(place) or Account(row)
                if row is not account.row:
                    self._on_change(place, account, row)
                accounts[place] = account
        self._accounts = accounts

    def _on_change(self, place: Place, account: Account, row: PartitionImage) -> None:
        before = account.row
        account.row = row
        if before.leader != NO_NODE:
            account.led_at_s = self.world.loop.time()
        if row.leader not in (NO_NODE, *before.isr, *before.elr) and before.leader == NO_NODE:
            account.is_flushing = True
        removed = set(before.replicas) - set(row.replicas)
        ledger = account.ledger
        for node_id in row.isr:
            if node_id not in (*before.isr, row.leader) and self.replica(place, node_id):
                ledger = ledger.on_caught_up(node_id)
        if row.recovery.awaited:
            ledger = ledger.on_exception(account.contradicted)
        account.ledger = ledger.on_replicas_dropped() if removed else ledger
        if row.recovery.awaited or row.unclean_epoch != before.unclean_epoch:
            account.deletions.clear()

    # Faults.

    def before_power_failure(self) -> None:
        """One or more machines are about to lose power, at the same moment."""
        self.look()
        for place, account in self:
            account.contradicted.update(self._contradicted(place, account))
            if account.is_flushing:
                account.ledger = account.ledger.on_exception(set(_owed(account.ledger)))

    @contextmanager
    def forgetting(self, victims: Collection[NodeId]) -> Iterator[None]:
        """In this block, the disks of these brokers forget records. They have just lost power."""
        before = {
            (place, node_id): self._has(place, account, node_id)
            for place, account in self
            for node_id in victims
        }
        yield
        for place, account in self:
            taken: set[Record] = set()
            for node_id in victims:
                taken |= before[place, node_id] - self._has(place, account, node_id)
            if taken:
                rescued: set[Record] = set()
                for node_id in self._served(account):
                    rescued |= self._has(place, account, node_id)
                account.ledger = account.ledger.on_forgotten(taken, rescued)

    def _has(self, place: Place, account: Account, node_id: NodeId) -> set[Record]:
        """The owed records on the disk of a replica."""
        if node_id not in account.row.replicas:
            return set()
        contents = self._contents(place, (node_id,))
        found = {record for record in _owed(account.ledger) if record in contents}
        if replica := self.replica(place, node_id):
            return {record for record in found if record.offset < replica.log.flushed_offset}
        return found

    def _served(self, account: Account) -> list[NodeId]:
        """The brokers that have been active since a moment before the last complete replica was.
        If none is left, only those for which the recovery waits."""
        row = account.row
        complete = [self._served_at_s[node_id] for node_id in (*row.isr, *row.elr)]
        since_s = max(complete, default=self.world.loop.time()) - KNOWN_S
        known = row.replicas if complete else row.recovery.awaited
        return [node_id for node_id in known if self._inactive_at_s[node_id] < since_s]

    def _contradicted(self, place: Place, account: Account) -> list[Record]:
        """See `Ledger.on_exception`."""
        registered = self.world.controllers.image.brokers
        found: list[Record] = []
        for node_id in account.row.replicas:
            if node_id not in account.row.isr and not registered[node_id].fenced:
                log = self._log(place, node_id)
                contents = Contents((log,))
                lacked = [record for record in _owed(account.ledger) if record not in contents]
                if lacked and log.last_epoch > min(lacked).epoch:
                    found += lacked
        return found

    def on_disk_replaced(self, node_id: NodeId) -> None:
        """This broker, which is down, has got an older or emptied disk."""
        for place, account in self:
            if node_id in account.row.replicas:
                kept = self._contents(place, account.row.replicas)
                account.ledger = account.ledger.on_disk_replaced(node_id, kept)
                account.has_new_disk = True
                for deletion in account.deletions:
                    deletion.replaced.add(node_id)

    # What people do.

    def is_stuck(self, account: Account) -> bool:
        """Whether the partition has no leader, although each of its brokers that the controllers
        take for active has had the time to report its log."""
        registered = self.world.controllers.image.brokers
        active = {node_id for node_id in account.row.replicas if registered[node_id].active}
        if account.row.leader != NO_NODE or self.world.loop.time() - account.led_at_s < REPORT_S:
            return False
        return bool(active) and active <= self._have_reported()

    def elect(self, place: Place) -> None:
        """A person asks for an unclean election. Its choice is checked if the partition is stuck.

        Raises:
            LeaseHeldError.
        """
        self.look()
        account = self._accounts.get(place)
        if account is None or account.row.leader != NO_NODE:
            return
        is_stuck = self.is_stuck(account)
        serving = self._have_reported().intersection(account.row.replicas)
        with self._checking(place):
            if is_stuck and len(serving) == len(account.row.replicas) and not account.has_new_disk:
                raise BrokenPromiseError(Promise.SETTLING, "no disk was replaced")
        self.world.controllers.elect_unclean(place.topic_id, place.name.partition)
        chosen = account.row.leader
        if chosen == NO_NODE:
            return
        kept = self._contents(place, (chosen,))
        account.ledger = account.ledger.on_chosen_by_person(chosen, kept)
        account.leader_epoch = account.row.leader_epoch
        account.leads_since_s = self.world.loop.time()
        if is_stuck:
            logs = {node_id: self._log(place, node_id) for node_id in sorted(serving)}
            start = max(log.start_offset for log in logs.values())
            running = {
                node_id: records_of(log, start, log.end_offset) for node_id, log in logs.items()
            }
            with self._checking(place):
                promise.check_election(chosen, running)


def _owed(ledger: Ledger) -> list[Record]:
    return [debt.record for debt in ledger.debts if isinstance(debt.record, Record)]


def _stored(disk: SimFiles, place: Place) -> EpochChain:
    """The log that a start would find on this disk. It is opened in a copy."""
    directory = DATA / str(place.name)
    files = {path: data for path, data in disk.snapshot().items() if path.parent == directory}
    is_of_topic = files.get(directory / PARTITION_METADATA) == _encode_partition_metadata(
        place.name, place.topic_id
    )
    if not is_of_topic and place.topic_id not in recreated_topic_ids([path.name for path in files]):
        return EpochChain()
    copied = SimFiles()
    copied.make_directory(directory)
    for path, data in files.items():
        copied.replace_content(path, data)
    log = Log.open(copied, directory, known_durable=LOG_START)
    log.abandon()
    return log.epochs
