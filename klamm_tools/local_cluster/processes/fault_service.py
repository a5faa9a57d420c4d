"""Tells brokers about active faults and added time, and counts how often each fault fires.

The service runs in the process that started the brokers. Each broker stays connected to its Unix
socket, and exchanges the messages defined in `klamm.faults.messages`.
"""

import asyncio
import signal
import time
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, assert_never

from klamm.common.errors import CommandError, StartError
from klamm.faults import messages, recorded
from klamm.faults.added_time import AddedTime
from klamm.faults.fault import (
    APPLICATION_KILLED,
    BROKER_KILLED,
    GROUP_OUTCOMES,
    MEMBER_EXPELLED,
    Fault,
    InvalidFaultError,
)

FAULTS_MAX = 100

FIRST_HITS_MAX = 10
"""How many hits of a fault are remembered with time and place."""

RECORDED_MAX = 100_000
"""The limit for recorded requests. Later requests are not recorded."""

ACCESS_LOG_MAX = 10_000
"""The limit for entries in `FaultService.access_log`. Later entries are dropped."""

APPLY_TIMEOUT_S = 20.0
"""The timeout for brokers to confirm a command."""


@dataclass(slots=True, eq=False)
class InjectedFault:
    """A fault in force, with its counts."""

    fault: Fault
    outlives_clear: bool = False
    """Whether the fault stays in force after `clear`, so that only `remove` ends it."""
    matches: int = 0
    """The number of requests that matched before the fault was used up, affected or not."""
    hits: int = 0
    """The number of requests that the fault has affected."""
    first_hits: list[tuple[float, str]] = field(default_factory=list)
    """The Unix time in seconds and the broker's name for each of the first hits."""
    topic_filter: Callable[[Sequence[str]], bool] = lambda _: True
    """Called with the topics that a matching request writes to. If it returns False, the request is
    neither counted nor affected."""
    release_callbacks: list[Callable[[], None]] | None = field(default_factory=list)
    """One callback for each held request, which releases it. None after `release`."""

    def count(self, broker: str) -> bool:
        """Count a request that matches. Returns whether the fault affects the request."""
        fires = self.fault.fires(self.matches)
        self.matches += 1
        self.hits += fires
        if fires and len(self.first_hits) < FIRST_HITS_MAX:
            self.first_hits.append((time.time(), broker))
        return fires


class _Broker:
    """The connection of a broker."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self.name = ""
        self._writer = writer
        self.pending: dict[int, messages.Command] = {}
        """The commands that the broker has not confirmed yet, by their numbers."""
        self.share_records: Sequence[recorded.SharedRecords] = ()
        """The broker's response to the latest `Look`."""

    def send(self, message: messages.ToBroker) -> None:
        if not isinstance(message, messages.Proceed):
            self.pending[message.number] = message
        if not self._writer.is_closing():
            self._writer.write(messages.encode(message))


class FaultService:
    """The faults of one cluster."""

    def __init__(
        self,
        socket: Path,
        is_paused: Callable[[str], bool],
        kill: Callable[[str], Coroutine[Any, Any, None]],
    ) -> None:
        """
        Args:
            socket: The path of the Unix socket, which `start` creates.
            is_paused: Whether a broker's process is paused, so that it cannot confirm changes.
            kill: Kills a broker's process.
        """
        self.socket = socket
        self._is_paused = is_paused
        self._kill = kill
        self.interrupt_applications: Callable[[signal.Signals], None] = lambda _: None
        """Sends a signal to all applications, which are then started again."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._rebalanced_members: dict[int, int] = {}
        """For each unfinished `Rebalance` by its number: how many members it has affected."""
        self._server: asyncio.Server | None = None
        self._socket_inode = 0
        self._brokers: set[_Broker] = set()
        self._faults: dict[int, InjectedFault] = {}
        self._cut_callers: dict[str, set[str]] = {}
        """For each broker's name, the callers that get no responses from it."""
        self._is_recording = False
        self.requests: list[recorded.RecordedRequest] = []
        """What the brokers have reported since `start_recording`."""
        self._tracks_reads = self._watches_sessions = False
        self.access_log: list[recorded.AffectedPartition | recorded.ReadStart] = []
        """The writes that faults affected, and the offsets at which clients started reading, in
        order of arrival."""
        self._fault_numbers = count(1)
        self._command_numbers = count(1)
        self._added_for_data = self._added_for_clients = AddedTime()
        self._advance_lock = asyncio.Lock()
        self._confirmed = asyncio.Event()
        """Set after each confirmation, and when a broker disconnects."""

    async def start(self) -> None:
        """Listen on the socket. Does nothing if the service is listening already.

        Raises:
            StartError: The socket cannot be created.
        """
        if self._server is not None:
            return
        try:
            self._server = await asyncio.start_unix_server(
                self._serve, self.socket, limit=messages.LINE_BYTES_MAX
            )
            self._socket_inode = self.socket.stat().st_ino
        except OSError as error:
            raise StartError(
                f"Cannot create the socket {self.socket}: {error.strerror or error}."
            ) from error

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
            with suppress(OSError):
                # If the directory was deleted, another cluster may have this path by now.
                if self.socket.stat().st_ino == self._socket_inode:
                    self.socket.unlink()

    async def add(self, fault: Fault, *, outlives_clear: bool = False) -> InjectedFault:
        """Put a fault in force at all brokers.

        Raises:
            InvalidFaultError: FAULTS_MAX faults are in force already.
            TimeoutError: A broker does not confirm the change in time.
        """
        if len(self._active_faults()) >= FAULTS_MAX:
            raise InvalidFaultError(
                "faults", f"at most {FAULTS_MAX} can be active at the same time"
            )
        self._watches_sessions |= fault.then in GROUP_OUTCOMES
        self._faults[next(self._fault_numbers)] = injected = InjectedFault(fault, outlives_clear)
        await self._apply()
        return injected

    async def remove(self, *removed: InjectedFault) -> None:
        """End these faults, and release the requests that they hold.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        for injected in removed:
            await self.release(injected)
        self._faults = {key: fault for key, fault in self._faults.items() if fault not in removed}
        await self._apply()

    async def release(self, injected: InjectedFault) -> None:
        """Release the requests that a fault holds. The fault holds no requests after that."""
        release_callbacks = injected.release_callbacks
        injected.release_callbacks = None
        for proceed in release_callbacks or ():
            proceed()

    async def cut(self, broker: str, caller: str) -> None:
        """Stop a broker's responses to `caller`: the name of a broker, or "clients".

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        self._cut_callers.setdefault(broker, set()).add(caller)
        await self._apply()

    async def reconnect(self, broker: str, caller: str) -> None:
        """End a `cut`: the broker responds to `caller` again.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        self._cut_callers.get(broker, set()).discard(caller)
        await self._apply()

    async def clear(self, kept: Collection[object] = ()) -> None:
        """End all faults except those in `kept` or added with `outlives_clear`. If nothing is
        kept, also end all cuts.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        ended = [
            injected
            for injected in self._faults.values()
            if not injected.outlives_clear and injected not in kept
        ]
        if ended or any(self._cut_callers.values()):
            if not kept:
                self._cut_callers.clear()
            await self.remove(*ended)

    async def start_recording(self) -> None:
        """Make the brokers record client requests.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        self.requests = []
        self._is_recording = True
        await self._apply()

    async def stop_recording(self) -> list[recorded.RecordedRequest]:
        """Stop recording. Returns the requests that got a response since `start_recording`, in the
        order of the responses.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        self._is_recording = False
        await self._apply()  # What a broker has recorded arrives before its confirmation.
        return self.requests

    async def track_reads(self) -> None:
        """Make the brokers report the offsets at which clients start reading (see `access_log`).

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        self._tracks_reads = True
        await self._apply()

    async def watch_sessions(self, is_wanted: bool = True) -> None:
        """Make the brokers track client connections, which `end_sessions` needs, and heartbeats,
        which group faults need.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        if self._watches_sessions != is_wanted:
            self._watches_sessions = is_wanted
            await self._apply()

    async def end_sessions(self) -> None:
        """Remove the group members, and abort the transactions, whose connections are closed.

        Raises:
            TimeoutError: A broker does not confirm the command in time.
        """
        await self._wait_for_confirmations(
            self._send(lambda number, _: messages.EndSessions(number)), "respond"
        )

    async def rebalance(
        self,
        group: str,
        *,
        expels: bool,
        fetched_topics: tuple[str, ...] = (),
        written_topics: tuple[str, ...] = (),
    ) -> int:
        """Take all partitions away from the members of groups; `messages.Rebalance` describes the
        arguments. Returns the number of these members.

        Raises:
            TimeoutError: A broker does not confirm the command in time.
        """
        number = self._send(
            lambda n, _: messages.Rebalance(n, group, expels, fetched_topics, written_topics)
        )
        self._rebalanced_members[number] = 0
        try:
            await self._wait_for_confirmations(number, "rebalance its groups")
            return self._rebalanced_members[number]
        finally:
            del self._rebalanced_members[number]

    async def catch_up(self) -> None:
        """Wait until `access_log` has all reports that brokers have sent so far.

        Raises:
            TimeoutError: A broker does not confirm the change in time.
        """
        await self._apply()  # As in `stop_recording`.

    def _active_faults(self) -> dict[int, Fault]:
        """The faults that are not used up, by their numbers. Only these are sent to brokers."""
        return {
            number: injected.fault
            for number, injected in self._faults.items()
            if not injected.fault.is_used_up(injected.matches)
        }

    def _send(self, command: Callable[[int, str], messages.Command]) -> int:
        """Send a command to all brokers, and return its number. `command` builds it from that
        number and a broker's name."""
        number = next(self._command_numbers)
        for broker in self._brokers:
            broker.send(command(number, broker.name))
        return number

    async def _apply(self) -> None:
        """Send the current faults to all brokers, and wait until they are in force."""
        await self._wait_for_confirmations(self._send(self._state), "apply the faults")

    async def _wait_for_confirmations(self, number: int, what: str) -> None:
        """Wait until all running brokers have confirmed the command with this number. `what`
        describes the command in the TimeoutError."""

        def missing() -> list[str]:
            return [broker.name for broker in self._unpaused_brokers() if number in broker.pending]

        try:
            async with asyncio.timeout(APPLY_TIMEOUT_S):
                while missing():
                    self._confirmed.clear()
                    await self._confirmed.wait()
        except TimeoutError:
            raise TimeoutError(f"{', '.join(missing())} did not {what}") from None

    def _unpaused_brokers(self) -> list[_Broker]:
        return [broker for broker in self._brokers if not self._is_paused(broker.name)]

    async def advance(self, by_ms: int, *, clients: bool) -> None:
        """Advance the brokers' clocks for stored data by `by_ms` milliseconds. With `clients`, also
        advance their clocks for sessions, locks and transactions. Returns when the brokers have
        done the work that is due because of it, such as retention and expiry.

        Raises:
            CommandError: No broker runs.
            TimeoutError: A broker does not finish that work in time.
        """
        if not self._unpaused_brokers():
            raise CommandError("No broker is running, so there is no clock to advance.")
        async with self._advance_lock:
            if clients:  # First, because expiry stores records, which have to age as well.
                self._added_for_clients = self._added_for_clients.plus(_now_ms(), by_ms)
                await self._run_due_tasks(0)
            self._added_for_data = self._added_for_data.plus(_now_ms(), by_ms)
            await self._run_due_tasks(by_ms)

    async def in_flight_records(self, group: str) -> list[recorded.SharedRecords]:
        """The records that were delivered to a share group, and are not finished.

        Raises:
            TimeoutError: A broker does not respond in time.
        """
        async with self._advance_lock:
            number = self._send(lambda number, _: messages.Look(number, group))
            await self._wait_for_confirmations(number, "respond")
            reported = [
                records for broker in self._unpaused_brokers() for records in broker.share_records
            ]
        live = {(records.topic, records.partition) for records in reported if not records.is_stored}
        return [
            records
            for records in reported
            if not records.is_stored or (records.topic, records.partition) not in live
        ]

    async def _run_due_tasks(self, by_ms: int) -> None:
        number = self._send(lambda number, _: self._added_time(number, by_ms))
        await self._wait_for_confirmations(number, "finish retention, compaction and expiry")

    def _added_time(self, number: int, by_ms: int | None) -> messages.AdvanceTime:
        return messages.AdvanceTime(number, self._added_for_data, self._added_for_clients, by_ms)

    def _state(self, number: int, broker: str) -> messages.SetFaults:
        faults = {
            key: fault
            for key, fault in self._active_faults().items()
            if fault.node in (None, broker)
        }
        cut = tuple(sorted(self._cut_callers.get(broker, ())))
        reports = self._is_recording, self._tracks_reads, self._watches_sessions
        return messages.SetFaults(number, faults, cut, *reports)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        broker = _Broker(writer)
        try:
            while line := await reader.readline():
                self._on_message(broker, messages.decode(line))
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            pass  # The broker was killed, or the caller is not a broker.
        except asyncio.CancelledError:
            pass  # The process ends. Python 3.11 would print a traceback.
        finally:
            writer.close()
            self._brokers.discard(broker)
            self._confirmed.set()

    def _on_message(self, broker: _Broker, message: messages.ToService) -> None:
        match message:
            case messages.Hello():
                broker.name = message.node
                self._brokers.add(broker)
                if self._added_for_data.calls or self._added_for_clients.calls:
                    broker.send(self._added_time(next(self._command_numbers), None))
                broker.send(self._state(next(self._command_numbers), broker.name))
            case messages.Done():
                if isinstance(broker.pending.pop(message.number), messages.Look):
                    broker.share_records = message.records
                if message.number in self._rebalanced_members:
                    self._rebalanced_members[message.number] += message.members
                self._confirmed.set()
            case messages.Matched():
                self._on_match(broker, message)
            case recorded.ReadStart():
                self._log_accesses([message])
            case recorded.RecordedRequest():
                if len(self.requests) < RECORDED_MAX:
                    self.requests.append(message)
            case _:
                assert_never(message)

    def _log_accesses(
        self, entries: Sequence[recorded.AffectedPartition | recorded.ReadStart]
    ) -> None:
        self.access_log += entries[: ACCESS_LOG_MAX - len(self.access_log)]

    def _on_match(self, broker: _Broker, matched: messages.Matched) -> None:
        """Decide whether a fault affects a request that matches it. The decision is sent when the
        request may continue."""
        injected = self._faults.get(matched.fault)
        topics = [affected.topic for affected in matched.affected]
        fires = (
            injected is not None and injected.topic_filter(topics) and injected.count(broker.name)
        )
        if injected is not None and fires:
            self._log_accesses(matched.affected)
        if injected is not None and injected.fault.is_used_up(injected.matches):
            self._send(self._state)
        proceed = partial(broker.send, messages.Proceed(matched.number, fires))
        if injected is None or not fires:
            proceed()
        elif injected.fault.then == BROKER_KILLED:
            self._in_background(self._kill(broker.name))
        elif injected.fault.affects_consumers:
            self._in_background(self._affect_consumers(injected.fault, matched, proceed))
        elif injected.fault.delay_ms is not None:
            asyncio.get_running_loop().call_later(injected.fault.delay_ms / 1_000, proceed)
        elif injected.fault.is_held and injected.release_callbacks is not None:
            injected.release_callbacks.append(proceed)
        else:
            proceed()

    def _in_background(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.add(task := asyncio.create_task(work, name="fault"))
        task.add_done_callback(self._tasks.discard)

    async def _affect_consumers(
        self, fault: Fault, matched: messages.Matched, proceed: Callable[[], None]
    ) -> None:
        """Carry out a fault of groups or applications, and let its request continue.

        Fetched records reach the client just before the fault does. Any other request is still in
        flight when the fault reaches the client.
        """
        number = signal.SIGKILL if fault.then == APPLICATION_KILLED else signal.SIGTERM
        if fault.then in GROUP_OUTCOMES:
            # A commit does not wait for a heartbeat, which could not overtake it.
            written_topics = tuple(
                affected.topic for affected in matched.affected if not affected.group
            )
            with suppress(TimeoutError):
                await self.rebalance(
                    matched.group,
                    expels=fault.then == MEMBER_EXPELLED,
                    fetched_topics=matched.fetched,
                    written_topics=written_topics,
                )
            proceed()
        elif matched.fetched:
            proceed()
            await asyncio.sleep(messages.CLIENT_REACTION_S)
            self.interrupt_applications(number)
        else:
            self.interrupt_applications(number)
            await asyncio.sleep(messages.CLIENT_REACTION_S)
            proceed()


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
