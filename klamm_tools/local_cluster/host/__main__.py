"""The entry point of the *host*, the helper process that runs a test's clusters.

Its standard input is the control socket.
"""

import asyncio
import os
import signal
import socket

from klamm.common.gc_tuning import collect_rarely
from klamm_tools.local_cluster.processes.fork_server import STDIN, fork_server

PARENT_CHECK_S = 0.25
"""How often the host checks that the test's process still exists."""


def main() -> None:
    """Serve calls until the test's process ends or SIGTERM arrives, and then close the clusters."""
    parent = os.getppid()
    # If the test ignores SIGCHLD, this process would inherit that, and get no exit statuses.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    collect_rarely()
    fork_server.prepare()  # Its imports take as long as ours, so run them in parallel.
    asyncio.run(_serve(parent))


async def _serve(parent: int) -> None:
    from klamm_tools.local_cluster.host.clusters import Clusters
    from klamm_tools.local_cluster.host.server import Server

    clusters = Clusters()
    # Use a copy, so that standard input stays open until the process ends, which the parent waits
    # for.
    serving = asyncio.create_task(Server(socket.socket(fileno=os.dup(STDIN)), clusters).serve())
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, serving.cancel)
    # The control socket stays open if the test's process is killed while a fork of it lives.
    while os.getppid() == parent and not serving.done():
        await asyncio.wait([serving], timeout=PARENT_CHECK_S)
    serving.cancel()
    await asyncio.wait([serving])
    await clusters.close()


if __name__ == "__main__":
    main()
