"""This broker's connection to the `FaultService`, which manages the whole cluster's faults."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import count
from typing import assert_never

from klamm.faults import messages
from klamm.faults.messages import (
    LINE_BYTES_MAX,
    AdvanceTime,
    Done,
    EndSessions,
    Look,
    Proceed,
    Rebalance,
    SetFaults,
)
from klamm.faults.recorded import AffectedPartition, SharedRecords

CONNECT_TIMEOUT_S = 10.0

OnAdvance = Callable[[AdvanceTime], Awaitable[None]]
"""Applies the time that a test has added, and returns once the resulting work is done."""

ListUnfinished = Callable[[str], Iterable[SharedRecords]]
"""Returns the unfinished records that this broker knows for a share group's id."""

OnSessions = Callable[[EndSessions | Rebalance], Awaitable[int]]
"""Carries out a command about the sessions of clients. Returns `Done.members`."""


class FaultLink:
    """Carries out the service's commands with the broker's callbacks, after `connect`."""

    def __init__(self, apply: Callable[[SetFaults], None], on_sessions: OnSessions) -> None:
        """`apply` replaces the active faults."""
        self._apply = apply
        self._on_sessions = on_sessions
        self._command_tasks: set[asyncio.Task[None]] = set()
        self._numbers = count()
        self._decisions: dict[int, asyncio.Future[bool]] = {}
        """The requests that are waiting for the service, keyed by their `Matched` message
        numbers."""
        self._advance_task: asyncio.Task[None] | None = None

    async def connect(
        self, socket: str, node: str, advance: OnAdvance, list_unfinished: ListUnfinished
    ) -> None:
        """Connect to the Unix socket `socket` as the broker named `node`. Returns when the current
        faults and the added time are applied. Later commands are carried out in the background.

        Raises:
            OSError: The service does not respond.
        """
        self._advance = advance
        self._list_unfinished = list_unfinished
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, self._writer = await asyncio.open_unix_connection(socket, limit=LINE_BYTES_MAX)
            self.send(messages.Hello(node))
            while not isinstance(await self._receive(reader), SetFaults):
                pass
        if self._advance_task is not None:
            await self._advance_task
        self._read_task = asyncio.create_task(self._read(reader), name="faults")

    async def should_inject(
        self,
        fault_number: int,
        affected: list[AffectedPartition],
        group: str = "",
        fetched_topics: tuple[str, ...] = (),
    ) -> bool:
        """Ask whether the fault with this number affects a request that matches it; `Matched`
        describes the arguments. If the fault holds or delays the request, this returns when the
        request may continue."""
        if self._writer.is_closing():  # The service has stopped since the request arrived.
            return False
        number = next(self._numbers)
        self._decisions[number] = asyncio.get_running_loop().create_future()
        self.send(messages.Matched(number, fault_number, affected, group, fetched_topics))
        return await self._decisions[number]

    def send(self, message: messages.ToService) -> None:
        """Send a message without waiting."""
        self._writer.write(messages.encode(message))

    async def _read(self, reader: asyncio.StreamReader) -> None:
        """Handle messages until the service stops, which also ends all faults."""
        try:
            while True:
                await self._receive(reader)
        except OSError:
            pass
        finally:
            self._writer.close()
            self._apply(SetFaults())
            for decision in self._decisions.values():
                if not decision.done():
                    decision.set_result(False)

    async def _receive(self, reader: asyncio.StreamReader) -> messages.ToBroker:
        """Read a message, handle it, and return it.

        Raises:
            OSError: The connection has ended.
        """
        if not (line := await reader.readline()):
            raise ConnectionResetError("the fault service closed the connection")
        message: messages.ToBroker = messages.decode(line)
        match message:
            case Proceed():
                if not (decision := self._decisions.pop(message.number)).done():
                    decision.set_result(message.happens)
            case AdvanceTime():
                self._advance_task = asyncio.create_task(self._on_advance(message), name="advance")
            case EndSessions() | Rebalance():
                self._command_tasks.add(task := asyncio.create_task(self._carry_out(message)))
                task.add_done_callback(self._command_tasks.discard)
            case Look():
                self.send(Done(message.number, tuple(self._list_unfinished(message.group))))
            case SetFaults():
                self._apply(message)
                self.send(Done(message.number))
            case _:
                assert_never(message)
        return message

    async def _on_advance(self, message: AdvanceTime) -> None:
        await self._advance(message)
        self.send(Done(message.number))

    async def _carry_out(self, message: EndSessions | Rebalance) -> None:
        self.send(Done(message.number, members=await self._on_sessions(message)))
