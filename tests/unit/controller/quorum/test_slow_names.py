"""A name server that does not respond does not delay votes and commits."""

import asyncio
import socket
import threading
from pathlib import Path
from typing import Any

import pytest

from controller.quorum.disk.known_voters import has_peers_check
from controller.quorum.disk.store import LogStore
from controller.raft.effects import AppendRecords, SaveQuorumState
from klamm.common.clock import SystemClock
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.storage.files import SystemFiles
from klamm.storage.log import LogConfig
from klamm.storage.records import NewRecord
from tests.deadline import DEADLINE_S
from tests.unit.controller.quorum.flushes import flushed

LOOKUPS = 100
"""More than asyncio has threads."""


async def test_lookups_that_take_long_do_not_block_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    responds = threading.Event()

    def silent(*_: Any, **__: Any) -> list[Any]:
        responds.wait()
        return []

    store = LogStore.open(
        SystemFiles(),
        tmp_path,
        SystemClock(),
        LogConfig(),
        has_peers=has_peers_check(NodeId(1), configured=True),
    )
    monkeypatch.setattr(socket, "getaddrinfo", silent)
    loop = asyncio.get_running_loop()
    lookups = [asyncio.ensure_future(loop.getaddrinfo("b", 1)) for _ in range(LOOKUPS)]
    try:
        async with asyncio.timeout(DEADLINE_S):
            await store.save(SaveQuorumState(epoch=Epoch(1), voted_for=None, leader=NO_NODE))
            records = (NewRecord(value=b"v"),)
            store.append_records(
                AppendRecords(base_offset=Offset(0), epoch=Epoch(1), records=records)
            )
            assert await flushed(store) == 1
        assert not any(lookup.done() for lookup in lookups)
    finally:
        responds.set()
        await asyncio.gather(*lookups)
        store.close()
