"""A controller counts its connections, and warns before the limit."""

import asyncio
import errno
import logging
import os
from unittest.mock import Mock

import pytest

from controller.server import connection_count
from controller.server.grpc_server import GrpcServer
from klamm.rpc.channel import open_channel
from tests.deadline import wait_until


async def test_a_warning_near_the_limit(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(connection_count, "INTERVAL_S", 0.01)
    caplog.set_level(logging.INFO, connection_count.__name__)
    server = GrpcServer("127.0.0.1", 0)
    await server.start()
    watch = asyncio.create_task(connection_count.warn_near_limit(server.port, 10))
    try:
        channels = [open_channel(f"127.0.0.1:{server.port}") for _ in range(8)]
        await asyncio.gather(*(channel.channel_ready() for channel in channels))
        await wait_until(lambda: "is leaking gRPC channels" in caplog.text)
        fields = vars(caplog.records[-1])["fields"]
        assert (fields["connections"], fields["busiest_host"]) == (8, "127.0.0.1")
        await asyncio.gather(*(channel.close() for channel in channels))
        await wait_until(lambda: "no longer close" in caplog.text)
        assert caplog.text.count("is leaking") == 1
    finally:
        watch.cancel()
        await server.stop()


async def test_the_warning_stays_while_no_descriptor_is_left_for_counting(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(connection_count, "INTERVAL_S", 0.01)
    caplog.set_level(logging.INFO, connection_count.__name__)
    server = GrpcServer("127.0.0.1", 0)
    await server.start()
    watch = asyncio.create_task(connection_count.warn_near_limit(server.port, 1))
    try:
        async with open_channel(f"127.0.0.1:{server.port}") as channel:
            await channel.channel_ready()
            await wait_until(lambda: "is leaking gRPC channels" in caplog.text)
            with monkeypatch.context() as shortage:
                listdir = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
                shortage.setattr(os, "listdir", listdir)
                await wait_until(lambda: listdir.call_count > 1)
            assert "no longer close" not in caplog.text
        await wait_until(lambda: "no longer close" in caplog.text)
    finally:
        watch.cancel()
        await server.stop()
