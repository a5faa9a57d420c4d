"""Leaks of each kind of resource. A run must notice all of them.

The brokers leak Python objects, and the controllers leak in the C heap, so that neither leak can
stand in for the other.
"""

import ctypes
import os
import threading
from pathlib import Path
from unittest import mock

from broker.listener.connection import Connection
from broker.replica.disk.log_directory import LogDirectory

KEPT_OBJECTS = 5
KEPT_OBJECT_BYTES = 400
"""What a broker keeps for each request: enough to exceed the noise of a short run on a slow
machine. Objects of more than 512 bytes would be in the C heap."""

KEPT_BYTES_PER_S = 50_000
"""What a controller keeps. That is too little for the limit on the resident size."""


def plant_in_broker() -> None:
    """Keep objects for each request, a descriptor for each connection, and a thread and the files
    for each deleted replica."""
    kept: list[bytes] = []
    handle = Connection._handle
    connection_lost = Connection.connection_lost

    def handle_and_keep_memory(self: Connection, frame: bytearray) -> None:
        kept.extend(os.urandom(KEPT_OBJECT_BYTES) for _ in range(KEPT_OBJECTS))
        handle(self, frame)

    def lose_connection_and_keep_descriptor(self: Connection, error: Exception | None) -> None:
        os.open(os.devnull, os.O_RDONLY)
        connection_lost(self, error)

    def keep_directory_and_a_thread(self: LogDirectory, path: Path) -> None:
        threading.Thread(target=threading.Event().wait, daemon=True).start()

    mock.patch.object(Connection, "_handle", handle_and_keep_memory).start()
    mock.patch.object(Connection, "connection_lost", lose_connection_and_keep_descriptor).start()
    mock.patch.object(LogDirectory, "remove", keep_directory_and_a_thread).start()


def plant_in_controller() -> None:
    """Allocate memory as a C library would, without any Python object that refers to it."""

    def keep_allocating() -> None:
        libc = ctypes.CDLL(None)
        never = threading.Event()
        while not never.wait(1):
            libc.strdup(b"x" * KEPT_BYTES_PER_S)

    threading.Thread(target=keep_allocating, daemon=True).start()
