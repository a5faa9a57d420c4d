"""A process that acts as a node: it reads its configuration, serves /readyz, and ends after
SIGTERM. Like a node, it locks its data directory.

It fails if broker.rack is `broken`. If its directory has a file NOT-READY, it is not ready for the
reason in this file.
"""

import asyncio
import os
import signal
import sys
from pathlib import Path

from klamm.common.ids import NodeId
from klamm.common.not_ready import NotReady
from klamm.config.properties import read_properties
from klamm.directory import DataDirectory
from klamm.net.health import HealthServer, Pages


async def main(keys: dict[str, str]) -> None:
    def not_ready() -> list[str]:
        return [reason.read_text()] if reason.exists() else []

    reason = Path("NOT-READY")
    if keys["process.roles"] == "broker" and keys["broker.rack"] == "broken":
        sys.exit("the disk is broken")
    directory = DataDirectory.open(
        Path(keys["log.dirs"]), keys["cluster.id"], NodeId(int(keys["node.id"]))
    )
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    pages = Pages(
        not_alive=list,
        not_ready=lambda: [NotReady(text) for text in not_ready()],
        metrics=lambda: bytes,
        metrics_content_type="text/plain",
    )
    await HealthServer(pages).start(keys["klamm.http.host"], int(keys["klamm.http.port"]))
    print("serving", keys["node.id"], os.environ.get("KAFKA_NODE_ID"), flush=True)
    await stop.wait()
    directory.close()
    print("stopped in order", flush=True)


if __name__ == "__main__":
    text = Path(sys.argv[1]).read_text()
    asyncio.run(main({setting.key: setting.value for setting in read_properties(text)}))
