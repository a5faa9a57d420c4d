"""This broker's connection to the `FaultService`, which has the faults of the whole cluster."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import asdict
from itertools import count
from typing import Any

from klamm.common.faults.added_time import AddedTime
from klamm.common.faults.fault import LINE_BYTES_MAX, Fault
from klamm.common.faults.recorded import ReadStart, RecordedRequest, SharedRecords

CONNECT_TIMEOUT_S = 10.0

Apply = Callable[[Mapping[int, Fault], frozenset[str], bool, bool], None]
"""Puts these faults in force, and no others, by their numbers. Those in the set get no responses.
The others say whether requests are recorded, and whether it is noticed where clients read."""

Advance = Callable[[AddedTime, AddedTime, int | None], Awaitable[None]]
"""Applies the time that was added so far, to what is stored and for clients, and does what is due
then. The number is what the last call has added to what is stored, in milliseconds; None if this
broker has just started."""


Look = Callable[[str], Iterable[SharedRecords]]
"""What this broker knows of a share group."""

Affected = Sequence[Mapping[str, object]]
"""See `affected_partitions`."""


class FaultLink:
    """Create it with `connect`."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        apply: Apply,
        advance: Advance,
        look: Look,
    ) -> None:
        self._reader, self._writer = reader, writer
        self._apply, self._advance, self._look = apply, advance, look
        self._numbers = count()
        self._answers: dict[int, asyncio.Future[bool]] = {}
        self._reading: asyncio.Task[None] | None = None
        self._advancing: asyncio.Task[None] | None = None

    @classmethod
    async def connect(
        cls, socket: str, node: str, apply: Apply, advance: Advance, look: Look
    ) -> "FaultLink":
        """Connect as `node`. Applies the present faults and the added time, and from then on all
        changes.

        Raises:
            OSError: The service does not respond.
        """
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(socket, limit=LINE_BYTES_MAX)
            link = cls(reader, writer, apply, advance, look)
            link._send({"node": node})
            link._on_line(await reader.readline())
        if link._advancing is not None:
            await link._advancing
        link._reading = asyncio.create_task(link._read(), name="faults")
        return link

    async def happens(self, number: int, affected: Affected = ()) -> bool:
        """Ask whether a fault affects a request that matches it, which was to change `affected`. If
        the request is to be held or late, the answer comes when it may go on."""
        ask = next(self._numbers)
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._answers[ask] = answer
        self._send({"ask": ask, "fault": number, **({"affected": affected} if affected else {})})
        return await answer

    def record(self, request: RecordedRequest) -> None:
        """Report a request that this broker has handled."""
        self._send({"request": asdict(request)})

    def notice(self, start: ReadStart) -> None:
        """Report where a client reads."""
        self._send({"read": asdict(start)})

    def _send(self, message: dict[str, object]) -> None:
        self._writer.write(json.dumps(message).encode() + b"\n")

    async def _read(self) -> None:
        """Read until the service ends, and with it all faults."""
        try:
            while line := await self._reader.readline():
                self._on_line(line)
        except OSError:
            pass
        finally:
            self._apply({}, frozenset(), False, False)
            for answer in self._answers.values():
                if not answer.done():
                    answer.set_result(False)

    def _on_line(self, line: bytes) -> None:
        message = json.loads(line)
        if "ask" in message:
            answer = self._answers.pop(message["ask"])
            if not answer.done():
                answer.set_result(message["happens"])
            return
        if "advance" in message:
            self._advancing = asyncio.create_task(self._on_advance(message), name="advance")
        if "look" in message:
            records = [asdict(records) for records in self._look(message["group"])]
            self._send({"seen": message["look"], "records": records})
        if "faults" in message:
            faults = {int(key): Fault.from_dict(fault) for key, fault in message["faults"].items()}
            cut, is_recording = frozenset(message["cut"]), "is_recording" in message
            self._apply(faults, cut, is_recording, "notices_reads" in message)
            self._send({"applied": message["version"]})

    async def _on_advance(self, message: dict[str, Any]) -> None:
        stored, clients = (
            AddedTime(tuple((at_ms, by_ms) for at_ms, by_ms in message[name]))
            for name in ("stored", "clients")
        )
        await self._advance(stored, clients, message.get("by_ms"))
        self._send({"advanced": message["advance"]})
