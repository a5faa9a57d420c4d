"""Runs a controller or a broker that reports its memory in use. Only its own process can tell.

python -m tests.soak.node REPORT healthy|leaking controller|broker ARGUMENTS
"""

import os
import sys
import threading
from pathlib import Path

from klamm import run_node
from tests.soak import heap

REPORT_INTERVAL_S = 2.0


def reported_bytes(report: Path, pid: int | None) -> int | None:
    """What this process has last reported, or None if it has not reported yet."""
    try:
        reporter, size_bytes = map(int, report.read_text().split())
    except FileNotFoundError:
        return None
    return size_bytes if reporter == pid else None


def _keep_reporting(report: Path) -> None:
    never = threading.Event()
    new = report.with_suffix(".new")
    while not never.wait(REPORT_INTERVAL_S):
        new.write_text(f"{os.getpid()} {heap.bytes_in_use()}")
        new.replace(report)


def main(report: str, health: str, kind: str, *arguments: str) -> None:
    threading.Thread(target=_keep_reporting, args=(Path(report),), daemon=True).start()
    if kind == "broker":
        from tests.soak import caches  # It imports the broker.

        caches.warm_up_broker()
    if health == "leaking":
        from tests.soak import planted  # It imports the broker.

        plant = planted.plant_in_broker if kind == "broker" else planted.plant_in_controller
        plant()
    run_node.main([kind, *arguments])


if __name__ == "__main__":
    main(*sys.argv[1:])
