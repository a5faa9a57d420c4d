"""Limits what long requests take from a broker, whatever their number.

They share one `Turns`, so a hundred of them delay other clients no more than one does. And only
some are in memory, since a request of a megabyte can take fifty times as much when it is decoded.
"""

import asyncio

from klamm.common.turns import Turns

REQUESTS_MAX = 8
"""Long requests that are decoded at a time."""


class LongWork:
    """The long requests of one broker."""

    def __init__(self) -> None:
        self.turns = Turns()
        self.fetches = asyncio.Semaphore(REQUESTS_MAX)
        """Apart from the others, which may have to wait for the fetches of followers."""
        self.others = asyncio.Semaphore(REQUESTS_MAX)
        self.large_batches = asyncio.Semaphore()
        """For a search in a batch with many records, which are in memory until it ends."""
