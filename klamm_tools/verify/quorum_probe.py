"""Times the outages of the controller quorum.

A linearizable read succeeds only if a majority confirms the leader (Raft dissertation, section
6.4). Unlike a write, it adds nothing to the metadata log.
"""

import asyncio
from collections.abc import Callable

from klamm.common.errors import KlammError
from klamm.common.ids import NO_NODE
from klamm.v1 import metadata_pb2 as metadata
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.verify.availability import Availability

INTERVAL_S = 0.1
READ_TIMEOUT_MS = 5_000

THRESHOLD_MS = 1_000
"""A shorter pause counts only if the leader changed. The client needs about half of this time to
get past a frozen standby, which is not an outage."""


def request(topic: str) -> metadata.DescribeTopicsRequest:
    """Return the request for a linearizable description of `topic`."""
    consistency = metadata.Consistency(level=metadata.CONSISTENCY_LEVEL_LINEARIZABLE)
    return metadata.DescribeTopicsRequest(names=[topic], consistency=consistency)


async def read(
    controllers: ControllerApi, topic: str, timeout_ms: int = READ_TIMEOUT_MS
) -> metadata.DescribeTopicsResponse:
    """Describe `topic` with a linearizable read.

    Raises:
        KlammError: The read failed.
    """
    return await controllers.describe_topics(request(topic), timeout_ms)


async def probe(
    controllers: ControllerApi,
    topic: str,
    availability: Availability,
    now_ms: Callable[[], int],
    stop: asyncio.Event,
) -> None:
    """Read repeatedly and update `availability`, until a read succeeds after `stop` is set."""
    while True:
        try:
            leader_id = (await read(controllers, topic)).header.leader_id
        except KlammError:
            pass  # It is reported as a pause.
        else:
            availability.on_success(now_ms(), None if leader_id == NO_NODE else leader_id)
            if stop.is_set():
                availability.on_finished()
                return
        await asyncio.sleep(INTERVAL_S)
