"""`python -m tests.baseline.breaking` runs `buf breaking` against the baseline's protos.

buf can only exempt whole files from a rule, so this exempts single fields.
"""

import subprocess
import sys
from pathlib import Path

from tests.baseline import source

MADE_OPTIONAL = (
    ("TransferLeadershipRequest", "voter_id"),
    ("UnregisterBrokerRequest", "broker_id"),
    ("Voter", "voter_id"),
)
"""These fields have gained presence, so that a request without an id does not mean node 0. Either
version reads what the other one writes."""

_EXEMPT = tuple(
    f'name "{field}" on message "{message}" changed cardinality from "optional with implicit '
    'presence" to "optional with explicit presence".'
    for message, field in MADE_OPTIONAL
)


def complaints(protos: Path) -> list[str]:
    """The lines that buf prints about a directory of protos, without the exempt changes."""
    command = (source.BUF, "breaking", protos, "--against", source.PROTOS_FILE)
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0 and not result.stdout:
        return [f"buf has failed: {result.stderr}"]
    return [line for line in result.stdout.splitlines() if not line.endswith(_EXEMPT)]


if __name__ == "__main__":
    sys.exit("\n".join(complaints(source.ROOT / "proto")) or 0)
