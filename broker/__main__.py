"""Runs a broker until SIGTERM. Started by `klamm_tools.server` through `klamm.run_node`."""

import os
import sys

from klamm.common.gc_tuning import YOUNG_OBJECTS_OF_NODES_MAX, collect_rarely


def main() -> int:
    """Runs until SIGTERM. Returns the exit code."""
    collect_rarely(YOUNG_OBJECTS_OF_NODES_MAX)
    # gRPC reads this when it is first imported. Its own log lines do not help users.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from broker.app import serve
    from broker.collisions import salt_uuids
    from klamm import node
    from klamm.common import event_loop
    from klamm.config.load import load_broker

    salt_uuids()
    event_loop.prefer_event_loop()
    return node.main("broker", sys.argv[1:], load_broker, serve)


if __name__ == "__main__":
    sys.exit(main())
