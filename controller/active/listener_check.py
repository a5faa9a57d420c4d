"""Checks whether a broker's process still accepts connections.

A new leader checks the brokers that have not contacted it yet. Their sessions were with the former
leader. If a broker died at the same time as that leader, nobody has seen its session end.
"""

import asyncio
import socket

from klamm.common.metadata.records import Endpoint

CONNECT_TIMEOUT_S = 0.4


async def is_gone(endpoint: Endpoint) -> bool:
    """Whether nothing accepts connections at `endpoint`, so that the process or its machine must be
    down."""
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            _, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
    except socket.gaierror:
        return False  # A failure of name resolution says nothing about the process.
    except (OSError, TimeoutError):
        return True
    writer.close()
    return False
