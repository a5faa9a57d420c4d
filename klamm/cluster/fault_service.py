"""Tells brokers which faults are in force, and counts how often each has happened. Also tells them
how much time a test has added.

Runs in the process that started the brokers. Each broker keeps a connection to its Unix socket, and
both sides send lines of JSON:

    ─▶ {"node": "broker-1"}                                                 first of all
    ◀─ {"version": 7, "faults": {"3": {"api": …}}, "cut": ["clients"]}      after each change
    ─▶ {"applied": 7}
    ─▶ {"ask": 12, "fault": 3, "affected": [{…}]}       a request matches fault 3; it was to change
                                                        `AffectedPartition`s
    ◀─ {"ask": 12, "happens": true}                     after its delay, or when it is released
    ─▶ {"request": {"api": …}}                          a request was handled: `RecordedRequest`
    ─▶ {"read": {"topic": …}}                           a client begins to read: `ReadStart`
    ◀─ {"advance": 2, "by_ms": 60000, "stored": [[at, by], …], "clients": []}      time was added
    ─▶ {"advanced": 2}                                  and everything that is due then is done
    ◀─ {"look": 5, "group": "workers"}                  a test asks about a share group
    ─▶ {"seen": 5, "records": [{…}]}                    `SharedRecords`

`cut` has those to whom the broker does not respond. With `"is_recording": true`, it sends the
requests that it handles; with `"notices_reads": true`, where clients begin to read.
`stored` and `clients` are `AddedTime.calls`.
"""

import asyncio
import json
import time
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from klamm.common.errors import CommandError, StartError
from klamm.common.faults.added_time import AddedTime
from klamm.common.faults.fault import BROKER_KILLED, LINE_BYTES_MAX, Fault, InvalidFaultError
from klamm.common.faults.recorded import (
    AffectedPartition,
    ReadStart,
    RecordedRequest,
    SharedRecords,
)

FAULTS_MAX = 100

FIRST_HITS_MAX = 10
"""How many hits of a fault are remembered with time and place."""

RECORDED_MAX = 100_000
"""How many requests are recorded. Later ones are not."""

NOTICED_MAX = 10_000
"""How many affected partitions and reads are remembered, the first ones."""

APPLY_TIMEOUT_S = 20.0
"""Brokers apply a change within this time."""


@dataclass(slots=True, eq=False)
class InjectedFault:
    """A fault in force, with its counts."""

    fault: Fault
    outlives_clear: bool = False
    """Whether only `remove` ends it."""
    matches: int = 0
    """Requests that match, whether they were affected or not, until it is used up."""
    hits: int = 0
    """Requests that were affected."""
    first_hits: list[tuple[float, str]] = field(default_factory=list)
    """Time and broker of the first hits."""
    waiting: list[Callable[[], None]] | None = field(default_factory=list)
    """Let the requests that it holds go on. None once the test has released them."""

    def count(self, broker: str) -> bool:
        """Count a request that matches. Returns whether it is affected."""
        happens = self.fault.fires(self.matches)
        self.matches += 1
        self.hits += happens
        if happens and len(self.first_hits) < FIRST_HITS_MAX:
            self.first_hits.append((time.time(), broker))
        return happens


class _Broker:
    """The connection of a broker."""

    def __init__(self, name: str, writer: asyncio.StreamWriter) -> None:
        self.name, self._writer = name, writer
        self.applied = 0
        """The latest version that it has confirmed."""
        self.advanced = 0
        """The latest call of `advance` that it has confirmed."""
        self.seen: tuple[int, list[SharedRecords]] = 0, []
        """The latest call of `look` that it has answered, and the answer."""

    def send(self, message: dict[str, object]) -> None:
        if not self._writer.is_closing():
            self._writer.write(json.dumps(message).encode() + b"\n")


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
            socket: Is created by `start`.
            is_paused: Whether a broker's process is paused, so that it cannot confirm changes.
            kill: Kills a broker's process.
        """
        self.socket, self._is_paused, self._kill = socket, is_paused, kill
        self._kills: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None
        self._socket_inode = 0
        self._brokers: set[_Broker] = set()
        self._faults: dict[int, InjectedFault] = {}
        self._cut: dict[str, set[str]] = {}
        """For each broker, those to whom it does not respond."""
        self._is_recording = False
        self._recorded: list[RecordedRequest] = []
        self._notices_reads = False
        self.noticed: list[AffectedPartition | ReadStart] = []
        """What faults have affected, and where clients have begun to read, in this order."""
        self._version = self._last_number = 0
        self._stored = self._clients = AddedTime()
        self._advances = self._looks = 0
        self._advancing = asyncio.Lock()
        self._confirmed = asyncio.Event()
        """Set after each confirmation, and when a broker is gone."""

    async def start(self) -> None:
        """Listen, unless it does already. Raises: StartError: The socket cannot be created."""
        if self._server is not None:
            return
        try:
            self._server = await asyncio.start_unix_server(
                self._serve, self.socket, limit=LINE_BYTES_MAX
            )
            self._socket_inode = self.socket.stat().st_ino
        except OSError as error:
            raise StartError(
                f"Cannot create the socket {self.socket}: {error.strerror}."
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
            InvalidFaultError: There are too many.
            TimeoutError: A broker does not confirm it.
        """
        if len(self._in_force()) >= FAULTS_MAX:
            raise InvalidFaultError("faults", f"at most {FAULTS_MAX} can be in force")
        self._last_number += 1
        self._faults[self._last_number] = injected = InjectedFault(fault, outlives_clear)
        await self._apply()
        return injected

    async def remove(self, *gone: InjectedFault) -> None:
        """End faults. Requests that they hold go on. Raises: TimeoutError: As `add`."""
        for injected in gone:
            await self.release(injected)
        self._faults = {key: fault for key, fault in self._faults.items() if fault not in gone}
        await self._apply()

    async def release(self, injected: InjectedFault) -> None:
        """Let the requests that a fault holds go on, and hold no more."""
        waiting, injected.waiting = injected.waiting, None
        for go_on in waiting or ():
            go_on()

    async def cut(self, broker: str, caller: str) -> None:
        """Let a broker not respond to `caller`. Raises: TimeoutError: As `add`."""
        self._cut.setdefault(broker, set()).add(caller)
        await self._apply()

    async def join(self, broker: str, caller: str) -> None:
        """End a `cut`. Raises: TimeoutError: As `add`."""
        self._cut.get(broker, set()).discard(caller)
        await self._apply()

    async def clear(self) -> None:
        """End all faults and cuts, but those that outlive it. Raises: TimeoutError: As `add`."""
        ended = [fault for fault in self._faults.values() if not fault.outlives_clear]
        if ended or any(self._cut.values()):
            self._cut.clear()
            await self.remove(*ended)

    async def start_recording(self) -> None:
        """Let the brokers record the requests of clients. Raises: TimeoutError: As `add`."""
        self._recorded, self._is_recording = [], True
        await self._apply()

    async def stop_recording(self) -> list[RecordedRequest]:
        """Returns the requests since `start_recording` that have got a response, in the order of
        the responses. Raises: TimeoutError: As `add`."""
        self._is_recording = False
        await self._apply()  # What a broker has recorded arrives before its confirmation.
        return self._recorded

    async def notice_reads(self) -> None:
        """Let the brokers tell where clients read. Raises: TimeoutError: As `add`."""
        self._notices_reads = True
        await self._apply()

    async def catch_up(self) -> None:
        """Wait until `noticed` has everything so far. Raises: TimeoutError: As `add`."""
        await self._apply()  # As in `stop_recording`.

    def _in_force(self) -> dict[int, Fault]:
        """The faults that can still happen. The others cost the brokers nothing."""
        return {
            number: injected.fault
            for number, injected in self._faults.items()
            if not injected.fault.is_used_up(injected.matches)
        }

    def _send_changes(self) -> None:
        self._version += 1
        for broker in self._brokers:
            broker.send(self._state(broker.name))

    async def _apply(self) -> None:
        """Send the changes to all brokers, and wait until they are in force."""
        self._send_changes()
        version = self._version
        await self._confirm(lambda broker: broker.applied >= version, "apply the faults")

    async def _confirm(self, is_done: Callable[[_Broker], bool], what: str) -> None:
        """Wait until all brokers that run have confirmed something."""

        def missing() -> list[str]:
            return [broker.name for broker in self._running() if not is_done(broker)]

        try:
            async with asyncio.timeout(APPLY_TIMEOUT_S):
                while missing():
                    self._confirmed.clear()
                    await self._confirmed.wait()
        except TimeoutError:
            raise TimeoutError(f"{', '.join(missing())} did not {what}") from None

    def _running(self) -> list[_Broker]:
        return [broker for broker in self._brokers if not self._is_paused(broker.name)]

    async def advance(self, by_ms: int, *, clients: bool) -> None:
        """Make everything older that brokers have stored, and with `clients` also what clients have
        begun. Returns when the brokers have done what is due then.

        Raises:
            CommandError: No broker runs.
            TimeoutError: A broker has not done it in time.
        """
        if not self._running():
            raise CommandError("No broker runs, so there is none to do what is due.")
        async with self._advancing:
            if clients:  # First, since what they leave behind is stored, and gets older as well.
                self._clients = self._clients.plus(_now_ms(), by_ms)
                await self._do_what_is_due(0)
            self._stored = self._stored.plus(_now_ms(), by_ms)
            await self._do_what_is_due(by_ms)

    async def look(self, group: str) -> list[SharedRecords]:
        """The records that a share group was given, and has not finished. Raises: TimeoutError: A
        broker does not respond."""
        async with self._advancing:
            self._looks += 1
            for broker in self._brokers:
                broker.send({"look": self._looks, "group": group})
            await self._confirm(lambda broker: broker.seen[0] == self._looks, "respond")
            found = [records for broker in self._running() for records in broker.seen[1]]
        live = {(records.topic, records.partition) for records in found if not records.is_stored}
        return [
            records
            for records in found
            if not records.is_stored or (records.topic, records.partition) not in live
        ]

    async def _do_what_is_due(self, by_ms: int) -> None:
        self._advances += 1
        for broker in self._brokers:
            broker.send({**self._added_time(), "by_ms": by_ms})
        number = self._advances
        await self._confirm(lambda broker: broker.advanced >= number, "do all that is due")

    def _added_time(self) -> dict[str, object]:
        return {
            "advance": self._advances,
            "stored": self._stored.calls,
            "clients": self._clients.calls,
        }

    def _state(self, broker: str) -> dict[str, object]:
        faults = {
            number: fault.to_dict()
            for number, fault in self._in_force().items()
            if fault.node in (None, broker)
        }
        return {
            "version": self._version,
            "faults": faults,
            "cut": sorted(self._cut.get(broker, ())),
            **({"is_recording": True} if self._is_recording else {}),
            **({"notices_reads": True} if self._notices_reads else {}),
        }

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        broker = None
        try:
            broker = _Broker(json.loads(await reader.readline())["node"], writer)
            self._brokers.add(broker)
            added = self._added_time() if self._advances else {}
            broker.send({**self._state(broker.name), **added})
            while line := await reader.readline():
                message = json.loads(line)
                if "ask" in message:
                    affected = message.get("affected", ())
                    self._on_match(broker, message["ask"], message["fault"], affected)
                    continue
                if "read" in message:
                    self._notice([ReadStart(**message["read"])])
                    continue
                if "request" in message:
                    if len(self._recorded) < RECORDED_MAX:
                        self._recorded.append(RecordedRequest(**message["request"]))
                    continue
                if "seen" in message:
                    seen = [SharedRecords(**records) for records in message["records"]]
                    broker.seen = message["seen"], seen
                broker.applied = message.get("applied", broker.applied)
                broker.advanced = message.get("advanced", broker.advanced)
                self._confirmed.set()
        except (OSError, ValueError, KeyError, TypeError):
            pass  # The broker was killed, or it was none.
        except asyncio.CancelledError:
            pass  # The process ends. Python 3.11 would print a traceback.
        finally:
            writer.close()
            if broker is not None:
                self._brokers.discard(broker)
                self._confirmed.set()

    def _notice(self, more: Sequence[AffectedPartition | ReadStart]) -> None:
        self.noticed += more[: NOTICED_MAX - len(self.noticed)]

    def _on_match(
        self, broker: _Broker, ask: int, number: int, affected: Iterable[dict[str, Any]]
    ) -> None:
        """A request matches a fault. Answer whether it is affected, when it may go on."""
        injected = self._faults.get(number)
        happens = injected is not None and injected.count(broker.name)
        if injected is not None and happens:
            then = injected.fault.then
            self._notice([AffectedPartition(then=then, **row) for row in affected])
        if injected is not None and injected.fault.is_used_up(injected.matches):
            self._send_changes()
        go_on = partial(broker.send, {"ask": ask, "happens": happens})
        if injected is None or not happens:
            go_on()
        elif injected.fault.then == BROKER_KILLED:
            killing = asyncio.create_task(self._kill(broker.name), name="kill")
            self._kills.add(killing)
            killing.add_done_callback(self._kills.discard)
        elif injected.fault.delay_ms is not None:
            asyncio.get_running_loop().call_later(injected.fault.delay_ms / 1_000, go_on)
        elif injected.fault.is_held and injected.waiting is not None:
            injected.waiting.append(go_on)
        else:
            go_on()


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
