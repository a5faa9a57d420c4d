"""Programs that use `klamm.client`: callers that write and read one config, and a watcher.

Unlike those of `clients`, a call may have several attempts, and the callers write the same few
values. So a request often asks for what is already set, and one that is sent twice overwrites
another caller's value. A write is known in the log by its request id.
"""

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import aclosing, suppress
from itertools import count

from klamm.client import (
    ApiError,
    CommitUnknownError,
    ControllerClient,
    ErrorCode,
    NotControllerError,
    OverloadedError,
    UnreachableError,
    check_items,
)
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import records_pb2 as records
from tests.process.namespaces.history import ANY_NODE, CONFIG, Entry, History, Kind, Outcome

TOPIC = "amber"
VALUES = ("1000", "2000", "3000")
TWIN_CONFIG = "delete.retention.ms"
"""Is set together with CONFIG, so that a change has two records, and can be seen to be torn."""
TIMEOUT_MS = 3_000
"""Shorter than most faults, so that calls run out of time after an attempt that had an effect."""
WRITES_AT_ONCE = 3
"""So that the leader joins them in one batch."""
EXACT_READS_EVERY_S = 2.0
"""They are expensive: each replays the log."""

_NOT_DONE = (UnreachableError, NotControllerError, OverloadedError)
_request_ids = count(1)


class Caller:
    def __init__(self, addresses: Sequence[str], history: History, chance: random.Random) -> None:
        self._client = ControllerClient(addresses)
        self._history = history
        self._chance = chance
        self._exact_reads_due_s = 0.0

    async def close(self) -> None:
        await self._client.close()

    def forget_leader(self) -> None:
        """Search for the leader before the next write, as a new program would."""
        self._client.controllers.leader = None

    async def step(self) -> None:
        """Read, or make some writes and now and then read the state at their offsets."""
        if self._chance.random() < 0.5:
            await self._read(Kind.LINEARIZABLE, metadata.Consistency())
            return
        values = self._chance.choices(VALUES, k=self._chance.randint(1, WRITES_AT_ONCE))
        writes = await asyncio.gather(*map(self.write, values))
        if len(writes) == WRITES_AT_ONCE and time.monotonic() >= self._exact_reads_due_s:
            for offset in [write.offset for write in writes if write.outcome is Outcome.OK]:
                exact = metadata.Consistency(level=metadata.CONSISTENCY_LEVEL_EXACT, offset=offset)
                await self._read(Kind.EXACT, exact)
            self._exact_reads_due_s = time.monotonic() + EXACT_READS_EVERY_S

    async def write(self, value: str) -> Entry:
        request = admin.IncrementalAlterConfigsRequest(request_id=f"call {next(_request_ids)}")
        resource = request.resources.add(
            resource_type=records.CONFIG_RESOURCE_TYPE_TOPIC, resource_name=TOPIC
        )
        for key in (CONFIG, TWIN_CONFIG):
            resource.alterations.add(
                key=key, operation=admin.ALTER_CONFIG_OPERATION_SET, value=value
            )
        called = time.monotonic()
        offset = -1
        try:
            response = await self._client.incremental_alter_configs(request, TIMEOUT_MS)
            offset = check_items(response).committed_offset
            outcome = Outcome.OK
        except CommitUnknownError:
            outcome = Outcome.UNKNOWN
        except _NOT_DONE:
            outcome = Outcome.FAILED
        except ApiError as error:
            # A leader whose disk has just become full refuses the write, and then hands over.
            if error.code != ErrorCode.KAFKA_STORAGE_ERROR:
                raise
            outcome = Outcome.FAILED
        entry = Entry(
            kind=Kind.WRITE,
            outcome=outcome,
            node=ANY_NODE,
            life=0,
            key=TOPIC,
            value=value,
            called=called,
            returned=time.monotonic(),
            offset=offset,
            request_id=request.request_id,
        )
        self._history.add(entry)
        return entry

    async def _read(self, kind: Kind, consistency: metadata.Consistency) -> None:
        """A read that fails is not recorded: it says nothing."""
        request = metadata.DescribeTopicsRequest(names=[TOPIC], consistency=consistency)
        called = time.monotonic()
        try:
            response = await self._client.describe_topics(request, TIMEOUT_MS)
        except _NOT_DONE:
            return
        configs = response.topics[0].configs
        assert configs.get(CONFIG) == configs.get(TWIN_CONFIG), f"a torn change: {response}"
        self._history.add(
            Entry(
                kind=kind,
                outcome=Outcome.OK,
                node=ANY_NODE,
                life=0,
                key=TOPIC,
                value=configs.get(CONFIG),
                called=called,
                returned=time.monotonic(),
                offset=response.header.offset,
                min_offset=consistency.offset,
            )
        )


class Watcher:
    """Watches the log from its beginning, and keeps all responses."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = addresses
        self.responses: list[metadata.WatchResponse] = []

    @property
    def offset(self) -> int:
        return self.responses[-1].header.offset if self.responses else 0

    async def run(self) -> None:
        """Watch until cancelled. If the client gives up, a new watch resumes."""
        async with ControllerClient(self._addresses) as client:
            while True:
                with suppress(UnreachableError):
                    async with aclosing(client.watch(self.offset)) as responses:
                        async for response in responses:
                            self.responses.append(response)
