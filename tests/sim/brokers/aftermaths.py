"""Power failures and old disks that come during and shortly after something else: a move, its
cancellation, a catch-up, a stop, or DeleteRecords. The checks are those of `power_failures`.

PowerAfterChanges  machines lose power. No person has to decide
Backups            in addition, a broker gets an older or emptied disk, and a person elects leaders

Single faults at random times seldom meet in this way. So some kinds of fault are *sequences*, such
as a rolling restart, and most other faults wait until the sequence is over.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, NamedTuple
from uuid import UUID

from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE, NodeId, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from tests.sim.brokers.broker import SimBroker, new_disk
from tests.sim.brokers.client import REQUEST_S
from tests.sim.brokers.ledgers import REPORT_S, Account, Deletion, Place, records_of
from tests.sim.brokers.network import CLIENTS
from tests.sim.brokers.power_failures import (
    COMPACTED,
    LATEST,
    LOG,
    SINGLE,
    SMALL,
    Outlets,
    PowerFailures,
)
from tests.sim.brokers.world import BROKERS, PARTITIONS, Scenario
from tests.sim.disk import SimFiles

SOON_S = 0.02, 0.1, 0.4, 1.5
"""Possible limits for the time between two steps of a sequence. A move takes about the second."""
WAIT_S = 2.0
"""The longest that a sequence waits for a step to take effect."""
ABSENCE_S_MAX = 5.0
"""The longest that a broker stays away before it catches up."""
INTERRUPTIONS = 0.25
"""The share of faults that do not wait for a sequence."""


class Changing(PowerFailures):
    """Partitions begin with any number of replicas."""

    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {
        LOG: {**SMALL, "min.insync.replicas": "2"},
        SINGLE: SMALL,
        LATEST: COMPACTED,
    }

    def create_topics(self) -> None:
        for name, configs in self.topics.items():
            self.world.controllers.create_topic(name, PARTITIONS, configs, self.some_brokers())

    def some_brokers(self) -> tuple[NodeId, ...]:
        rng = self.world.rng
        return tuple(rng.sample(BROKERS, rng.choice((1, 2, 2, 3, 3))))

    async def delete_records(self, place: Place, account: Account) -> None:
        """Ask the leader once to delete some of the committed records, or all."""
        found = self.ledgers.leader(place)
        if found is None or place.name.topic == LATEST:
            return
        node_id, leader = found
        leader_epoch = leader.leader_epoch
        some = self.world.rng.randint(0, leader.high_watermark)
        offset = Offset(self.world.rng.choice((some, some, leader.high_watermark)))
        records = records_of(leader.log.epochs, leader.log_start_offset, offset)
        account.may_be_deleted_before = max(account.may_be_deleted_before, offset)
        row = DeleteRecordsPartition(partition_index=place.name.partition, offset=offset)
        topics = [DeleteRecordsTopic(name=place.name.topic, partitions=[row])]
        request = DeleteRecordsRequest(topics=topics, timeout_ms=1_000)
        with suppress(ConnectionError):
            response = await self.world.network.ask(
                CLIENTS, node_id, ApiKey.DELETE_RECORDS, 2, request, REQUEST_S
            )
            is_done = response.topics[0].partitions[0].error_code == ErrorCode.NONE
            is_clean = (
                account.row.unclean_epoch <= leader_epoch and not account.row.recovery.awaited
            )
            if is_done and is_clean and leader.leader_epoch == leader_epoch:
                account.deletions.append(Deletion(records))


class PowerAfterChanges(Outlets):
    KINDS: tuple[str, ...] = (
        *("reassign", "reassign", "cancel", "delete_records", "move", "fail_over"),
        *("power_after_moves", "power_after_moves", "power_after_moves", "power_after_cancel"),
        *("power_after_catch_up", "power_after_catch_up", "power_after_deletion"),
        *("black_out", "black_out_soon", "lose_power", "stop_before_blackout", "leave_a_tail"),
        *("kill", "stop", "end_soon", "fail_start", "start", "start", "start"),
        *("restart", "restart", "restart", "restart_slowly", "restart_slowly", "wait", "wait"),
    )

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        assert isinstance(scenario, Changing)
        self._changing = scenario
        self._sequences: list[asyncio.Task[None]] = []

    def shake(self) -> None:
        is_in_sequence = not all(sequence.done() for sequence in self._sequences)
        if not is_in_sequence or self.world.rng.random() < INTERRUPTIONS:
            super().shake()

    def heal(self) -> None:
        for sequence in self._sequences:
            sequence.cancel()
        super().heal()

    # Changes.

    def _reassign(self) -> None:
        """Move about half of the partitions, to any brokers or only to those without a replica."""
        for place, account in self._some_partitions():
            targets = [self._changing.some_brokers()]
            if others := tuple(other for other in BROKERS if other not in account.row.replicas):
                targets += [others, others]
            self._alter(place, self.world.rng.choice(targets))

    def _cancel(self) -> None:
        for place, account in self._ledgers:
            if account.row.is_reassigning:
                self._alter(place, None)

    def _alter(self, place: Place, target: tuple[NodeId, ...] | None) -> None:
        move = partial(self.world.controllers.move, *place.name, target)
        self.world.go_on(self.world.operate(move))

    def _delete_records(self) -> None:
        for place, account in self._some_partitions():
            self.world.go_on(self._changing.delete_records(place, account))

    def _some_partitions(self) -> list[tuple[Place, Account]]:
        return [partition for partition in self._ledgers if self.world.rng.random() < 0.5]

    # Sequences.

    def _power_after_moves(self) -> None:
        self._begin(self._strike_after(self._reassign))

    def _power_after_cancel(self) -> None:
        self._begin(self._strike_after(self._reassign, self._cancel))

    def _power_after_deletion(self) -> None:
        self._begin(self._strike_after(self._delete_records))

    def _power_after_catch_up(self) -> None:
        self._begin(self._restart_in_turn())

    def _begin(self, sequence: Coroutine[Any, Any, None]) -> None:
        self._sequences.append(self.world.loop.create_task(self.world.watched(sequence)))

    async def _strike_after(self, *changes: Callable[[], None]) -> None:
        for change in changes:
            change()
            await self._soon()
        await self._strike(self.world.brokers[self._victim()])

    async def _restart_in_turn(self) -> None:
        """A broker catches up after an absence, and the next one is stopped, or both others."""
        rng = self.world.rng
        first, *others = rng.sample(list(self.world.brokers.values()), rng.choice((2, 3)))
        await self._take_down(first)
        await asyncio.sleep(rng.uniform(0, ABSENCE_S_MAX))
        self._restart()
        await self._until(lambda: self.world.controllers.is_in_an_isr(first.id))
        await self._soon()
        for broker in others:
            await self._take_down(broker)
        await self._soon()
        await self._strike(first)

    async def _strike(self, victim: SimBroker) -> None:
        """This broker loses power, or all do. Then they come back, perhaps with more changes."""
        if self.world.rng.random() < 0.5:
            self._cut_power([victim])
        else:
            self._black_out()
        await self._soon()
        self._start()
        await self._soon()
        self.world.rng.choice((self._wait, self._cancel, self._reassign))()
        await self._start_in_turn()

    async def _take_down(self, broker: SimBroker) -> None:
        if self.world.rng.random() < 0.3:
            broker.end()
        broker.stop()
        await self._until(lambda: not broker.is_up)

    async def _soon(self) -> None:
        await asyncio.sleep(self.world.rng.uniform(0, self.world.rng.choice(SOON_S)))

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition, but not for long: another fault may have come between."""
        end_s = self.world.loop.time() + WAIT_S
        while not condition() and self.world.loop.time() < end_s:
            await asyncio.sleep(0.02)


class Backup(NamedTuple):
    disk: SimFiles
    broker_epoch: Offset
    """That of the broker's registration when the disk was copied."""


class Backups(PowerAfterChanges):
    KINDS = (
        *PowerAfterChanges.KINDS,
        *("back_up", "back_up", "put_back", "put_back", "wipe", "elect", "elect"),
        *("restore_the_last", "lose_the_last") * 4,
    )

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._backups: dict[NodeId, list[Backup]] = {node_id: [] for node_id in BROKERS}

    def _back_up(self) -> None:
        """Copy all disks, whether their brokers run or not."""
        for broker in self.world.brokers.values():
            registration = self.world.controllers.image.brokers[broker.id]
            if not broker.is_up or broker.uptime == registration.broker_epoch:
                copied = broker.copy_disk()
                copied.write_back()
                self._backups[broker.id].append(Backup(copied, registration.broker_epoch))

    def _put_back_of(self, victim: SimBroker) -> None:
        """A copy from the present registration is left out: nothing can tell it from the disk."""
        broker_epoch = self.world.controllers.image.brokers[victim.id].broker_epoch
        backups = self._backups[victim.id]
        older = [backup for backup in backups if backup.broker_epoch < broker_epoch]
        if older:
            backup = self.world.rng.choice(older)
            backups.remove(backup)
            self._replace_disk(victim, backup.disk)

    def _wipe(self) -> None:
        self._wipe_of(self.world.brokers[self._victim()])

    def _wipe_of(self, victim: SimBroker) -> None:
        """The disk is emptied, or it is another one."""
        rng = self.world.rng
        directory_id = rng.choice((victim.meta.directory_id, UUID(int=rng.getrandbits(128))))
        self._replace_disk(victim, new_disk(rng, victim.id, directory_id))

    def _replace_disk(self, victim: SimBroker, disk: SimFiles) -> None:
        """Only while no other broker's new disk matters: the failure model covers one copy."""
        if all(account.ledger.replaced <= {victim.id} for _, account in self._ledgers):
            victim.end()
            victim.replace_disk(disk)
            self._ledgers.on_disk_replaced(victim.id)

    def _elect(self) -> None:
        """A person elects leaders for the offline partitions, whether that is necessary or not."""
        for place, account in self._ledgers:
            if account.row.leader == NO_NODE:
                self.world.go_on(self.world.operate(partial(self._ledgers.elect, place)))

    async def _strike(self, victim: SimBroker) -> None:
        if self.world.rng.random() < 0.4:
            self.world.rng.choice((self._put_back_of, self._put_back_of, self._wipe_of))(victim)
            await self._soon()
        if self.world.rng.random() < 0.7:
            await super()._strike(victim)
        await self._start_in_turn()

    def _restore_the_last(self) -> None:
        self._begin(self._stop_in_turn(is_restored=True))

    def _lose_the_last(self) -> None:
        self._begin(self._stop_in_turn(is_restored=False))

    async def _stop_in_turn(self, *, is_restored: bool) -> None:
        """All brokers go down, one after the other. The last one comes back with an older disk, or
        only after a person has elected others."""
        *others, last = self.world.rng.sample(list(self.world.brokers.values()), len(BROKERS))
        if is_restored:
            await self._take_down(last)
            self._back_up()
            self._restart()
            await self._until(lambda: self.world.controllers.is_in_an_isr(last.id))
        for broker in (*others, last):
            await self._soon()
            await self._take_down(broker)
        if is_restored:
            self._put_back_of(last)
            await self._start_in_turn()
        for broker in others:
            if not broker.is_up:
                broker.start()
        await asyncio.sleep(self.world.rng.uniform(REPORT_S, 2 * REPORT_S))
        self._elect()
        await self._soon()
        self._restart()
