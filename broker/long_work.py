"""Limits the CPU time and memory that expensive requests can take from a broker.

Expensive requests run in short time slices, and other work runs in between. They all share one
queue for those slices (a `TimeSlices`), so a hundred expensive requests delay other clients no more
than one does. Only a few of them are decoded at a time, because a 1 MB request can occupy 50 MB
once decoded.
"""

import asyncio

from klamm.common.time_slices import TimeSlices

REQUESTS_MAX = 8
"""How many expensive requests may be handled at a time. Fetches are counted separately."""


class LongWork:
    """The limits shared by all of a broker's expensive requests."""

    def __init__(self) -> None:
        self.time_slices = TimeSlices()
        self.fetch_slots = asyncio.Semaphore(REQUESTS_MAX)
        """Limits how many expensive Fetch requests are handled at a time.

        Fetches have their own limit because other requests, such as Produce, may wait for followers
        to fetch. With a shared limit, those requests could block the fetches that they need.
        """
        self.request_slots = asyncio.Semaphore(REQUESTS_MAX)
        self.large_batch_slot = asyncio.Semaphore()
        """Lets only one ListOffsets lookup at a time search inside a large batch.

        Such a search holds all of the batch's records in memory.
        """
