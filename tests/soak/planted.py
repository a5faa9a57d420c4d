"""Runs a broker with four leaks, one for each kind of resource. A run must notice all of them.

python planted.py FILE    runs such a broker with this configuration
"""

import os
import runpy
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from unittest import mock

from broker.listener.connection import Connection
from broker.replica.disk.log_directory import LogDirectory
from klamm.local_cluster.processes.layout import NodeKind, NodeLayout
from klamm.local_cluster.processes.node_process import python_module

KEPT_BYTES = 2_000
"""Of memory, for each request: enough to exceed the noise of a short run on a slow machine."""


def command(node: NodeLayout, properties: Path) -> Sequence[str]:
    """The command line of a broker with the leaks, or of an ordinary controller."""
    if node.kind is NodeKind.CONTROLLER:
        return python_module(node, properties)
    return (sys.executable, "-P", __file__, str(properties), "--end-with-stdin")


def run_broker() -> None:
    kept: list[bytes] = []
    handle = Connection._handle
    connection_lost = Connection.connection_lost

    def handle_and_keep_memory(self: Connection, frame: bytearray) -> None:
        kept.append(os.urandom(KEPT_BYTES))
        handle(self, frame)

    def lose_connection_and_keep_descriptor(self: Connection, error: Exception | None) -> None:
        os.open(os.devnull, os.O_RDONLY)
        connection_lost(self, error)

    def keep_directory_and_a_thread(self: LogDirectory, path: Path) -> None:
        threading.Thread(target=threading.Event().wait, daemon=True).start()

    with (
        mock.patch.object(Connection, "_handle", handle_and_keep_memory),
        mock.patch.object(Connection, "connection_lost", lose_connection_and_keep_descriptor),
        mock.patch.object(LogDirectory, "remove", keep_directory_and_a_thread),
    ):
        runpy.run_module("broker", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    run_broker()
