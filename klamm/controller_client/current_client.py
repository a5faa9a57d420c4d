"""Replaces a controller client when a different cluster appears at its addresses.

The console and the test fixture use this, because they should show whichever cluster is running.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # Generated code and gRPC take a tenth of a second to import.
    from klamm.controller_client.client import ControllerClient


class CurrentClient:
    """Holds a client, and creates a new one when its cluster has been replaced by another."""

    def __init__(self, connect: "Callable[[], ControllerClient]") -> None:
        """`connect` creates an application's client, and is first called by `get`."""
        self._connect = connect
        self._client: ControllerClient | None = None

    def get(self) -> "ControllerClient":
        """The client for one operation. If it is replaced meanwhile, its queries and watches raise
        WrongClusterError."""
        if self._client is None:
            self._client = self._connect()
        controllers = self._client.controllers
        if controllers.guard.is_replaced:
            self._client = self._connect()
            controllers.abandon()
        return self._client

    async def aclose(self) -> None:
        if self._client is not None:
            await self._client.close()
