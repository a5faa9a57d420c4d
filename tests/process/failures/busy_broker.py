"""The session of a broker whose event loop a test can block.

    python -m tests.process.failures.busy_broker CLUSTER_ID CONTROLLER...

It prints a line when it holds its connections with pings, and then blocks until its input ends.
"""

import asyncio
import sys
from uuid import uuid4

from broker.control.session import BrokerSession, Registration, SessionConfig
from klamm.common.clock import SystemClock
from klamm.common.ids import NO_BROKER_EPOCH, DirectoryId, NodeId, Offset
from klamm.controller_client.client import ControllerClient
from klamm.metadata.records import Endpoint

BROKER_ID = NodeId(9)


async def main(cluster_id: str, *controllers: str) -> None:
    endpoint = Endpoint(name="PLAINTEXT", host="127.0.0.1", port=1, security_protocol="PLAINTEXT")
    registration = Registration(
        cluster_id=cluster_id,
        broker_id=BROKER_ID,
        incarnation_id=uuid4(),
        endpoints=(endpoint,),
        rack=None,
        directory_id=DirectoryId(uuid4()),
        previous_broker_epoch=NO_BROKER_EPOCH,
    )
    times = SessionConfig(
        heartbeat_interval_ms=2_000, session_timeout_ms=9_000, registration_timeout_ms=60_000
    )
    session = BrokerSession(ControllerClient(controllers, is_node=True), times, SystemClock())
    await session.register(registration)
    running = asyncio.create_task(session.run())
    session.on_applied(Offset(2**60))
    session.mark_ready()
    while len(session._pinged_by) < len(controllers) or not session.use_lease():
        await asyncio.sleep(0.01)
    print("busy", flush=True)
    sys.stdin.read()
    running.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
