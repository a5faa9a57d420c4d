"""The faults that happen in a simulated world: processes are killed, also within a file operation,
starts fail, machines lose power, disks are replaced, slow, full or damaged, processes stand still,
clocks are wrong, links are cut or lose messages, leaders move, metadata lags, controllers fail
over, topics are created again, and applications are started a second time."""

import asyncio
import errno
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path

from broker.coordination.led_partitions import partition_of
from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS, decode_saved
from broker.transactions.coordinator import TRANSACTIONS_TOPIC
from klamm.common.ids import NodeId
from klamm.directory import META_PROPERTIES
from klamm.storage import checkpoint
from klamm.storage.record_batch import iter_batches
from klamm.storage.records import CorruptBatchError
from tests.sim import threads
from tests.sim.brokers.applications import IN, SteadyCommitter
from tests.sim.brokers.broker import DATA, SimBroker
from tests.sim.brokers.copies import Copies
from tests.sim.brokers.groups import GroupScenario
from tests.sim.brokers.network import CLIENTS, CONTROLLERS
from tests.sim.brokers.records import Records
from tests.sim.brokers.world import BROKERS, PARTITIONS, FaultProfile, Scenario
from tests.sim.disk import OPERATIONS, SimFiles

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS

MIN_INSYNC = 2
"""`min.insync.replicas` of all topics."""

OPERATIONS_MAX = 100
"""The most file operations after which `_end_soon` takes effect."""
STALLS = 0.0, 0.05, 0.3
"""Possible shares of the work in threads that stalls on a slow disk."""
FREEZE_S = 5.0, 10.0
"""The shortest and the longest freeze. Impatient clients move to the new leaders meanwhile."""
LAGGING_MOVES = 0.5
METADATA_LAG_S = 0.5, 1.5
"""The share of moves during which the leader gets no metadata, and for how long. That is enough for
its lease to end, and for it to be granted the next one."""
MILD_RUNS = 0.25
"""In a profile with freezes, this share of the runs has only its `MILD_KINDS`. A frozen broker's
state becomes stale only if the others make progress, which they rarely do under all faults."""


def _batches(data: bytes) -> list[range]:
    """The positions of the batches in a segment, up to the first damaged one."""
    found = []
    end = 0
    with suppress(CorruptBatchError):
        for header, _ in iter_batches(data):
            found.append(range(end, end + header.size_bytes))
            end += header.size_bytes
    return found


def _size_below(data: bytes, offset: int) -> int:
    """The size of a segment's intact first batches that end at or before this offset."""
    size = 0
    with suppress(CorruptBatchError):
        for header, _ in takewhile(lambda it: it[0].next_offset <= offset, iter_batches(data)):
            size += header.size_bytes
    return size


def exchange_disks(one: SimBroker, other: SimBroker) -> None:
    for broker in (one, other):
        broker.end()
        broker.files = broker.own_disk
    one.files, other.files = other.files, one.files


class Faults(FaultProfile):
    """Every kind of fault that any cluster must survive, in random order."""

    KINDS: tuple[str, ...] = (
        *("end", "end", "end_soon", "stop", "restart", "restart", "fail_start"),
        *("cut", "mend", "mend", "lose", "move", "move", "pause", "resume"),
        *("wipe", "put_back", "exchange", "fill", "damage", "slow_down"),
        *("fail_over", "lose_controller", "step_clock"),
    )
    """Names of methods. The probability of each is in proportion to how often it occurs here."""
    MILD_KINDS: tuple[str, ...] = ("freeze", "freeze", "move")
    WRONG_MS = 0, 0, -20_000, -500, 500, 20_000
    """Possible errors of a clock, in milliseconds. Open transactions may last longer by as much."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._paused: list[str] = []
        self._damaged = self.world.rng.choice(BROKERS)
        """Only this broker's disk is damaged: if two were, both might lose the same record."""
        is_mild = "freeze" in self.KINDS and self.world.rng.random() < MILD_RUNS
        self._kinds = self.MILD_KINDS if is_mild else self.KINDS

    def shake(self) -> None:
        getattr(self, f"_{self.world.rng.choice(self._kinds)}")()

    def heal(self) -> None:
        self._resume()
        self._restart_controllers()
        super().heal()

    def _victim(self) -> NodeId:
        return self.world.rng.choice(BROKERS)

    def _may_lose(self, broker: SimBroker) -> bool:
        """Whether this broker may lose its records without a loss for the cluster.

        That requires for each partition another replica that has all committed records, and would
        be recorded as such if this one fails: while the ISR is large enough without it, it is not
        eligible (KIP-966). It is for scenarios that owe every record; in `power_failures` and
        `aftermaths`, any broker may lose them.
        """
        world = self.world
        whole = {
            one_broker.id
            for one_broker in world.brokers.values()
            if one_broker is not broker and not one_broker.is_damaged and not one_broker.has_lost
        }
        return all(
            not whole.isdisjoint((*row.isr, *row.elr)) and len(set(row.isr) - whole) < MIN_INSYNC
            for topic in world.controllers.image.topics.by_id.values()
            for row in topic.partitions
        )

    def _end(self) -> None:
        """A process is killed, or its machine loses power."""
        victim = self.world.brokers[self._victim()]
        if victim.is_up:
            victim.end(power_lost=self._loses_power())

    def _loses_power(self) -> bool:
        return self.world.rng.random() < 0.5

    def _end_soon(self) -> None:
        """The same between two file operations, perhaps those of a shutdown."""
        rng = self.world.rng
        victim = self.world.brokers[self._victim()]
        if victim.is_up:
            victim.end_after(rng.randrange(OPERATIONS_MAX), self._loses_power)
            if rng.random() < 0.3:
                victim.stop()

    def _fail_start(self) -> None:
        for broker in self.world.brokers.values():
            if not broker.is_up:
                broker.start_in_vain(self._loses_power)

    def _slow_down(self) -> None:
        """Some operations of one disk take seconds."""
        self.world.threads.stalls = {f"broker-{self._victim()}": self.world.rng.choice(STALLS)}

    def _stop(self) -> None:
        """As somebody who updates the machine."""
        self.world.brokers[self._victim()].stop()

    def _restart(self) -> None:
        for broker in self.world.brokers.values():
            if not broker.is_up:
                broker.start_in_any_case()

    def _wipe(self) -> None:
        """A disk is replaced by an empty one."""
        victim = self.world.brokers[self._victim()]
        if self._may_lose(victim):
            victim.end()
            victim.replace_disk()
            if self.world.rng.random() < 0.5:
                victim.start()

    def _put_back(self) -> None:
        """A disk is replaced by an earlier copy of itself."""
        self._put_back_of(self.world.brokers[self._victim()])

    def _put_back_of(self, victim: SimBroker) -> None:
        victim.end()
        copied = victim.copied_disk
        victim.copied_disk = victim.copy_disk()
        if copied is not None and self._may_lose(victim):
            victim.replace_disk(copied)

    def _exchange(self) -> None:
        """Two brokers get each other's disks. They refuse to start, until an operator puts them
        right."""
        both = self.world.rng.sample(list(self.world.brokers.values()), 2)
        exchange_disks(*both)
        for broker in both:
            broker.start()

    def _fill(self) -> None:
        """A disk has room for only a few more records, until space is freed."""
        for broker in self.world.brokers.values():
            broker.own_disk.capacity = None
        if self.world.rng.random() < 0.7:
            self.world.brokers[self._victim()].own_disk.fill(self.world.rng.randint(0, 2_000))

    def _damage(self) -> None:
        """A bit in a stored batch flips."""
        broker = self.world.brokers[self._damaged]
        rng = self.world.rng
        batches = [
            (path, batch)
            for path, data in broker.own_disk.snapshot().items()
            for batch in (_batches(data) if path.suffix == ".log" else ())
        ]
        if batches and self._may_lose(broker):
            broker.is_damaged = True
            path, batch = rng.choice(batches)
            broker.own_disk.damage(path, rng.choice(batch), 1 << rng.randrange(8))

    def _cut(self) -> None:
        rng = self.world.rng
        victim = self._victim()
        ends = [*(broker for broker in BROKERS if broker != victim), CLIENTS, *CONTROLLERS]
        self._cut_from(victim, rng.sample(ends, rng.randint(1, len(ends))))

    def _cut_from(self, victim: NodeId, others: Iterable[NodeId], both_ways: float = 0.7) -> None:
        for other in others:
            links = [(victim, other), (other, victim)]
            is_both = self.world.rng.random() < both_ways
            self.world.network.cuts.update(links if is_both else links[:1])

    def _mend(self) -> None:
        self.world.network.cuts.clear()
        self.world.network.loss = 0.0

    def _lose(self) -> None:
        """The network loses some messages."""
        self.world.network.loss = self.world.rng.choice((0.01, 0.1))

    def _move(self) -> None:
        """An operator moves a partition's leader. Sometimes the former leader learns of it late."""
        world = self.world
        topic = world.rng.choice(list(self.scenario.topics))
        index = self._partition()
        move = partial(world.controllers.move_leader, topic, index, self._victim())
        world.go_on(world.operate(move))
        found = world.controllers.image.topics.named(topic)
        if found is not None and world.rng.random() < LAGGING_MOVES:
            leader = found.partitions[index].leader
            if leader in world.brokers:
                lag_s = world.rng.uniform(*METADATA_LAG_S)
                world.brokers[leader].hears_metadata_from_s = world.loop.time() + lag_s

    def _fail_over(self) -> None:
        """There is no active controller for a while; or there is one again."""
        quorum = self.world.quorum
        quorum.is_away = not quorum.is_away and self.world.rng.random() < 0.7
        quorum.elect()

    def _lose_controller(self) -> None:
        """One controller is killed, loses power or is paused. Those that were down start."""
        self._restart_controllers()
        rng = self.world.rng
        quorum = self.world.quorum
        victim = rng.choice([quorum.active, *quorum.all])
        if rng.random() < 0.3:
            self._pause_this(victim.process)
        else:
            victim.end(power_lost=rng.random() < 0.5)

    def _restart_controllers(self) -> None:
        for controller in self.world.quorum.all:
            if not controller.is_up:
                controller.start()

    def _step_clock(self) -> None:
        """The clock of one machine jumps."""
        ahead_ms = self.world.rng.choice(self.WRONG_MS)
        self.world.brokers[self._victim()].clock.ahead_ms = ahead_ms

    def _pause(self) -> None:
        victim = self.world.brokers[self._victim()]
        if victim.is_up:
            self._pause_this(victim.process)

    def _freeze(self) -> None:
        """A broker is paused for long enough to be replaced, and then wakes up by itself."""
        world = self.world
        victim = world.brokers[self._victim()]
        is_any_paused = any(
            world.loop.is_paused(broker.process) for broker in world.brokers.values()
        )
        if victim.is_up and not is_any_paused:
            self._pause_this(victim.process)
            world.loop.call_later(world.rng.uniform(*FREEZE_S), world.loop.resume, victim.process)

    def _pause_this(self, incarnation: str) -> None:
        self.world.loop.pause(incarnation)
        self._paused.append(incarnation)

    def _resume(self) -> None:
        for name in self._paused:
            self.world.loop.resume(name)
        self._paused.clear()

    def _partition(self) -> int:
        return self.world.rng.randrange(PARTITIONS)


class RecordFaults(Faults):
    KINDS = (*Faults.KINDS, "create_again")
    WRONG_MS = 0, 0, -HOUR_MS, -500, 500, HOUR_MS

    def _create_again(self) -> None:
        """Delete a topic and create it again. Its ISR begins with the active brokers, so one of
        them must be whole; see `_may_lose`."""
        assert isinstance(self.scenario, Records)
        registered = self.world.controllers.image.brokers
        active = [it for it in self.world.brokers.values() if registered[it.id].active]
        if any(not broker.has_lost and not broker.is_damaged for broker in active):
            self.scenario.create_again()


class Successors(RecordFaults):
    """Topics are created again, and brokers killed soon after that."""

    KINDS = (
        *("create_again", "create_unseen", "create_unseen", "end", "end_soon", "slow_down"),
        *("restart", "restart", "restart", "fail_start", "move", "move"),
    )

    def _create_unseen(self) -> None:
        """A broker is killed before it learns that the topic was created again."""
        self._create_again()
        self._end()


class Disks(Faults):
    """One machine loses its records, and then the other brokers are killed."""

    KINDS: tuple[str, ...] = (
        *("wipe", "lose_power", "kill", "kill", "kill", "start", "start", "start", "move"),
        *("start", "fail_start"),
    )

    def _lose_power(self) -> None:
        self.world.brokers[self._victim()].end(power_lost=True)

    def _kill(self) -> None:
        victim = self.world.brokers[self._victim()]
        if victim.is_up:
            victim.end()

    def _start(self) -> None:
        """Start only one broker."""
        victim = self.world.brokers[self._victim()]
        if not victim.is_up:
            victim.start()


class PowerCuts(Disks):
    """One broker after the other fails, and the one that has lost power comes back first."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._order = list(self.world.brokers.values())
        self._step = 0

    def shake(self) -> None:
        first, second, third = self._order
        match self._step:
            case 0 if first.is_up:
                first.end()
            case 1 if second.is_up:
                self._lose_some(first, second)
            case 2 if third.is_up:
                third.end()
            case 3 if not second.is_up:
                self.world.go_on(self._bring_back(second))
            case 4:
                self._restart()
                self.world.rng.shuffle(self._order)
        self._step = (self._step + 1) % 6

    async def _bring_back(self, broker: SimBroker) -> None:
        """Its first start may fail."""
        was_down = not broker.is_up
        if was_down and self.world.rng.random() < 0.5:
            broker.start_in_vain(lambda: False)
            process = broker.process
            await asyncio.sleep(self.world.rng.uniform(0, 0.2))
            if broker.is_up and broker.process == process:
                broker.end()
        if not broker.is_up:
            broker.start()

    def _lose_some(self, _first: SimBroker, second: SimBroker) -> None:
        second.end(power_lost=True)


class OldDisks(PowerCuts):
    """As PowerCuts, but the broker comes back with an old copy of its disk, or with the disk of
    another one."""

    def shake(self) -> None:
        for broker in self.world.brokers.values():
            if not broker.is_up:
                broker.copied_disk = broker.copy_disk()
        super().shake()

    def _lose_some(self, first: SimBroker, second: SimBroker) -> None:
        if self.world.rng.random() < 0.5:
            exchange_disks(first, second)
        else:
            self._put_back_of(second)


class Decay(Disks):
    """Bits flip on one disk."""

    KINDS: tuple[str, ...] = (
        *("damage", "damage", "damage", "damage", "kill", "start", "start", "move"),
    )


class Truncation(Decay):
    """Bits flip on one disk, sectors become zeros, files lose their ends, and files or whole
    directories disappear."""

    KINDS = (
        *("damage", "damage", "kill", "start", "start", "move"),
        *("shorten", "shorten", "shorten", "zero", "remove", "remove"),
    )

    def _harmed(self) -> SimBroker | None:
        """Kill the broker whose disk is to be harmed. None if the last harm is not known yet: the
        file that shows it might be next."""
        broker = self.world.brokers[self._damaged]
        if broker.has_lost or not self._may_lose(broker):
            return None
        broker.end()
        broker.is_damaged = broker.has_lost = True
        return broker

    def _missed(self, disk: SimFiles) -> list[tuple[Path, int]]:
        """The segments whose loss can be noticed, each with the size below which it must be cut for
        that. Of a log's last one, records must go that are below the saved high watermark: if the
        last seconds disappear without a trace, nobody can tell."""
        saved = checkpoint.read_offsets(disk, DATA / HIGH_WATERMARKS)
        ends = {str(name): decode_saved(end).high_watermark for name, end in saved.items()}
        logs = {path: data for path, data in disk.snapshot().items() if path.suffix == ".log"}
        last = {path.parent: path for path in logs}
        sizes = [
            (path, len(data))
            if path != last[path.parent]
            else (path, _size_below(data, ends.get(path.parent.name, 0)))
            for path, data in logs.items()
        ]
        return [(path, size) for path, size in sizes if size]

    def _shorten(self) -> None:
        """The end of a segment is missing, or all of it."""
        rng = self.world.rng
        if (broker := self._harmed()) and (missed := self._missed(broker.own_disk)):
            path, size = rng.choice(missed)
            kept = rng.choice((0, rng.randrange(size)))
            broker.own_disk.replace_content(path, broker.own_disk.content(path)[:kept])

    def _zero(self) -> None:
        if (broker := self._harmed()) and (missed := self._missed(broker.own_disk)):
            path, size = self.world.rng.choice(missed)
            broker.own_disk.lose_sector(path, self.world.rng.randrange(size))

    def _remove(self) -> None:
        """A segment, any other file, or a partition's directory is gone."""
        rng = self.world.rng
        broker = self._harmed()
        if broker is None:
            return
        disk = broker.own_disk
        paths = [path for path in disk.snapshot() if path.name != META_PROPERTIES]
        others = [path for path in paths if path.suffix != ".log"]
        path = rng.choice(rng.choice((others, [path for path, _ in self._missed(disk)])) or others)
        is_whole = path.suffix == ".log" and rng.random() < 0.4
        for gone in [it for it in paths if it.parent == path.parent] if is_whole else [path]:
            disk.remove(gone)
        disk.damaged_directories.add(path.parent)
        disk.sync_directory(path.parent)
        if is_whole:
            disk.remove_directory(path.parent)


class DiskErrors(Disks):
    """Operations on one disk fail now and then: the disk is failing, or there are too many open
    files."""

    KINDS = (
        *("fail", "fail", "fail", "fail", "fail_in_start", "kill", "stop", "lose_power"),
        *("start", "start", "start", "move"),
    )
    CODES: Mapping[str, tuple[int, ...]] = {
        "open": (errno.EIO, errno.EACCES, errno.EMFILE),
        "read": (errno.EIO,),
    }
    """What can be the matter with some operations; with all others, ANY."""
    ANY = errno.EIO, errno.EROFS, errno.ENOSPC

    def _fail(self) -> None:
        rng = self.world.rng
        self.world.brokers[self._damaged].had_disk_errors = True
        disk = self.world.brokers[self._damaged].own_disk
        operation = rng.choice(OPERATIONS)
        code = rng.choice(self.CODES.get(operation, self.ANY))
        disk.fail(operation, code, after=rng.choice((0, 0, 1, 3, 10, 50)), once=rng.random() < 0.8)

    def _start(self) -> None:
        """Start only one broker, mostly with a disk that works again."""
        victim = self.world.brokers[self._victim()]
        if not victim.is_up:
            if self.world.rng.random() < 0.6:
                victim.own_disk.heal()
            victim.start()

    def _fail_in_start(self) -> None:
        broker = self.world.brokers[self._damaged]
        broker.end()
        self._fail()
        broker.start()

    def heal(self) -> None:
        """Replicas stay offline after a disk error, until the broker is started again."""
        self.world.brokers[self._damaged].end()
        super().heal()


class Leaders(Disks):
    """Leaders change, and some brokers learn of it late."""

    KINDS = (
        *("kill", "kill", "start", "start", "start", "move", "move", "move"),
        *("cut", "cut", "mend", "pause", "resume"),
    )


class OldLeaders(Disks):
    """Some brokers are paused, or lose only the connection to the controllers. So they go on as
    leaders while there are others."""

    KINDS = (
        *("kill", "start", "start", "move", "mend"),
        *("isolate", "isolate", "pause", "pause", "pause", "resume"),
    )

    def _isolate(self) -> None:
        self._cut_from(self._victim(), CONTROLLERS, both_ways=1)


class UnawareLeaders(FaultProfile):
    """Partitions of `in` get new leaders, and the former leader learns of it a round later."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        # The new leader soon overwrites whatever the former one has stored.
        self.world.network.on_request = lambda _: scenario.check()

    def shake(self) -> None:
        world = self.world
        unaware, successor = world.rng.sample(BROKERS, 2)
        for broker in world.brokers.values():
            broker.hears_metadata = broker.id != unaware
        for index in range(PARTITIONS):
            world.go_on(world.operate(partial(world.controllers.move_leader, IN, index, successor)))

    def heal(self) -> None:
        for broker in self.world.brokers.values():
            broker.hears_metadata = True
        super().heal()


class WrongYears(Disks):
    """The clocks of the brokers and of one controller are wrong by years. No record may expire."""

    KINDS = ("kill", "start", "start", "move", "step_clock", "step_clock", "step_clock")
    WRONG_MS = -10 * YEAR_MS, 0, YEAR_MS, YEAR_MS, 20 * YEAR_MS, 20 * YEAR_MS

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._step_clock()  # Only the oldest segments can expire.

    def _step_clock(self) -> None:
        """The controller shares its machine with the broker."""
        super()._step_clock()
        self.world.quorum.all[0].clock_ahead_ms = self.world.brokers[BROKERS[0]].clock.ahead_ms


class Blackouts(RecordFaults):
    """All machines lose power at the same time, repeatedly."""

    KINDS = (
        *("all_end", "all_end", "end", "stop", "stop", "restart", "restart", "restart"),
        *("create_again", "create_before_end", "end_soon", "fail_start", "slow_down"),
    )

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._is_healed = False

    def heal(self) -> None:
        self._is_healed = True
        super().heal()

    def _create_before_end(self) -> None:
        """The power fails when a new topic has its first record, mostly before a checkpoint."""
        self._restart()
        self._create_again()
        self.world.go_on(self._end_after_first_record())

    async def _end_after_first_record(self) -> None:
        assert isinstance(self.scenario, Records)
        while not self.scenario.renewing.acked and not self._is_healed:
            await asyncio.sleep(0.01)
        if not self._is_healed:
            self._all_end()

    def _all_end(self) -> None:
        for broker in self.world.brokers.values():
            broker.end(power_lost=True)


class Lonely(Faults):
    """Only the connection between brokers and controllers fails. So even records that were
    acknowledged by a single replica must be kept."""

    KINDS = ("cut", "mend", "mend")

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self.world.network.is_slow = False
        assert isinstance(scenario, Records)
        scenario.keeps_all = True

    def _cut(self) -> None:
        self._cut_from(self._victim(), CONTROLLERS)


class ApplicationFaults(Faults):
    """As Faults; in addition, applications are started a second time, and coordinators are
    replaced while clients still reach them."""

    KINDS: tuple[str, ...] = (*Faults.KINDS, "begin_again", "freeze", *("isolate_coordinator",) * 3)

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        assert isinstance(scenario, Copies)
        self._copies = scenario
        self._alone = [0] * PARTITIONS
        """For each application, the last instance that died when no other was alive."""

    def _coordinator(self) -> tuple[int, NodeId]:
        """The partition and the coordinator of a producer with transaction version 2."""
        index = partition_of(SteadyCommitter.NAME, PARTITIONS)
        topic = self.world.controllers.image.topics.named(TRANSACTIONS_TOPIC)
        assert topic is not None, "the scenario has created it"
        return index, topic.partitions[index].leader

    def _isolate_coordinator(self) -> None:
        """The network is repaired, but a transaction coordinator loses the controllers."""
        self._mend()
        _, coordinator = self._coordinator()
        if coordinator in BROKERS:
            self._cut_from(coordinator, CONTROLLERS, both_ways=1)

    def _begin_again(self) -> None:
        """Start another instance. The last one is killed, paused, or goes on beside it."""
        chance = self.world.rng.random()
        index = self._partition()
        if chance < 0.3:
            self._kill(index)
        elif chance < 0.6:
            self._pause_this(f"copy-{index}.{self._copies.instances[index]}")
        self._copies.begin(index)

    def _kill(self, index: int) -> None:
        copies = self._copies
        self.world.loop.kill(f"copy-{index}.{copies.instances[index]}")
        if copies.instances[index] == self._alone[index] + 1:
            copies.id_suffixes[index] += 1
            self._alone[index] = copies.instances[index]


class GroupFaults(Faults):
    """As Faults; in addition, members of groups are killed, paused and replaced."""

    KINDS = (*Faults.KINDS, "freeze", *("begin_again", "kill_member", "pause_member", "resume") * 3)
    # Only a new member can combine the group's latest offset with a frozen broker's metadata.
    MILD_KINDS = ("freeze", "begin_again", "begin_again")

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        assert isinstance(scenario, GroupScenario)
        self._groups = scenario

    def heal(self) -> None:
        super().heal()
        for place in self._groups.places:
            self._take_place(*place)

    def _kill_member(self) -> None:
        self._groups.kill(*self.world.rng.choice(self._groups.places))

    def _pause_member(self) -> None:
        group, number = self.world.rng.choice(self._groups.places)
        self._pause_this(self._groups.name(group, number))

    def _begin_again(self) -> None:
        self._take_place(*self.world.rng.choice(self._groups.places))

    def _take_place(self, group: str, number: int) -> None:
        """Start another process for a member. The last one is killed, or goes on beside it."""
        if self.world.rng.random() < 0.7:
            self._groups.kill(group, number)
        self._groups.begin(group, number)


class Crowds(GroupFaults):
    """Members join and leave, and are paused for longer than their session timeout."""

    KINDS = ("begin_again", "kill_member", "pause_member", "pause_member", "pause_member", "resume")


class OldCoordinators(ApplicationFaults):
    """Transaction coordinators are replaced before they know, while clients still reach them."""

    KINDS = ("isolate_coordinator", "replace_unnoticed", "mend", "move", "begin_again", "resume")

    def _replace_unnoticed(self) -> None:
        """The former coordinator keeps its session, but gets no metadata for a while."""
        world = self.world
        self._mend()
        index, coordinator = self._coordinator()
        if coordinator in BROKERS:
            world.brokers[coordinator].hears_metadata = False
            successor = world.rng.choice([broker for broker in BROKERS if broker != coordinator])
            move = partial(world.controllers.move_leader, TRANSACTIONS_TOPIC, index, successor)
            world.go_on(world.operate(move))

    def _mend(self) -> None:
        super()._mend()
        for broker in self.world.brokers.values():
            broker.hears_metadata = True

    def heal(self) -> None:
        self._mend()
        super().heal()


class Rivals(ApplicationFaults):
    """Applications are started again and again while others are running."""

    def shake(self) -> None:
        if self.world.rng.random() < 0.3:
            self._resume()
        self._begin_again()


class Heirs(ApplicationFaults):
    """Applications are killed, and their successors continue from the committed offsets."""

    def shake(self) -> None:
        for index in range(PARTITIONS):
            self._kill(index)
            self._copies.begin(index)


class ColdCaches(Faults):
    """Beside the faults of another profile, pages leave the page caches all the time, and loading
    them takes so long that logs are truncated, compacted or deleted meanwhile."""

    LOADS_S = 0.001, 0.001, 0.01, 0.05, 0.5

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self._evicting = self.world.loop.create_task(self.world.watched(self._evict()))

    async def _evict(self) -> None:
        rng = self.world.rng
        while True:
            await asyncio.sleep(rng.uniform(0, 0.3))
            files = self.world.brokers[self._victim()].files
            files.before_load = lambda _: threads.pause(rng.choice(self.LOADS_S))
            files.evict()

    def heal(self) -> None:
        self._evicting.cancel()
        super().heal()


class ColdRecords(ColdCaches, RecordFaults):
    """For producers and consumers."""


class ColdApplications(ColdCaches, ApplicationFaults):
    """For transactions, whose coordinators have to load their partitions."""


class ColdGroups(ColdCaches, GroupFaults):
    """For members of groups."""


class Movers(ApplicationFaults):
    """Partitions are reassigned; on the way, the target changes, or the reassignment is
    cancelled."""

    def shake(self) -> None:
        rng = self.world.rng
        if rng.random() < 0.5:
            super().shake()
            return
        target = tuple(rng.sample(BROKERS, rng.randint(2, len(BROKERS))))
        topic = rng.choice(list(self.scenario.topics))
        index = self._partition()
        to = target if rng.random() < 0.8 else None
        self.world.go_on(self.world.operate(partial(self.world.controllers.move, topic, index, to)))
