"""Limits the CPU time and memory that expensive requests can take from a broker.

All expensive requests share one `Turns`, so a hundred of them delay other clients no more than one
does. Only a few are decoded at a time, because a 1 MB request can occupy 50 MB once decoded.
"""

import asyncio

from klamm.common.turns import Turns

REQUESTS_MAX = 8
"""How many long fetches, and how many other long requests, may be decoded at the same time."""


class LongWork:
    """The limits shared by all of a broker's expensive requests."""

    def __init__(self) -> None:
        self.turns = Turns()
        self.fetches = asyncio.Semaphore(REQUESTS_MAX)
        """Limits how many expensive Fetch requests are handled at a time.

        Fetches have their own limit because other requests, such as Produce, may wait for followers
        to fetch. With a shared limit, those requests could block the fetches that they need.
        """
        self.others = asyncio.Semaphore(REQUESTS_MAX)
        self.large_batches = asyncio.Semaphore()
        """Allows one search of a large batch at a time, since it holds all records in memory."""
