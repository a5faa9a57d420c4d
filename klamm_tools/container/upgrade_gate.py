"""Tells deploy/upgrade.sh when it may go on.

    python -m klamm_tools.container.upgrade_gate controller|broker|in-sync SECONDS

It waits until all replicas are in sync, and the cluster can spare a node of the given kind. If that
takes too long, it prints what `klamm status` says, and exits with 1.
"""

import json
import subprocess
import sys
import time
from collections.abc import Mapping
from typing import Any

POLL_S = 1.0
STATUS_TIMEOUT_S = 30.0

Verdict = Mapping[str, Mapping[str, Any]]
"""`verdict` in the output of `klamm status -o json`."""


def is_open(gate: str, verdict: Verdict) -> bool:
    """Whether the upgrade may go on. What is unknown counts as no."""
    writes = verdict["writes"]
    if writes["answer"] != "yes" or writes["partitions"]["under_replicated"]:
        return False
    return gate == "in-sync" or bool(verdict["tolerance"][f"{gate}s"])


def _look(gate: str) -> tuple[bool, str]:
    """Whether the gate is open, and the cluster's state in words."""
    command = (sys.executable, "-m", "klamm_tools.cli", "status", "-o", "json")
    try:
        status = subprocess.run(  # noqa: S603 - this interpreter, our module
            command, capture_output=True, text=True, timeout=STATUS_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        return False, f"`klamm status` did not finish within {STATUS_TIMEOUT_S:g} s."
    if status.returncode:
        return False, status.stderr.strip()
    verdict = json.loads(status.stdout)["verdict"]
    rows = (f"{row['question']} {row['headline']}. {row['detail']}" for row in verdict.values())
    return is_open(gate, verdict), "\n".join(rows)


def main(gate: str, timeout_s: float) -> None:
    deadline_s = time.monotonic() + timeout_s
    while True:
        may_go_on, state = _look(gate)
        if may_go_on:
            return
        if time.monotonic() >= deadline_s:
            sys.exit(state)
        time.sleep(POLL_S)  # The verdict combines several nodes' reports, so no watch announces it.


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
