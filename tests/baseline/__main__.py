"""`python -m tests.baseline COMMIT` adds data that this commit writes to tests/golden/data."""

import sys
import tempfile
from pathlib import Path

from tests.baseline import disks, source


def main(arguments: list[str]) -> None:
    if len(arguments) != 1:
        sys.exit("Usage: python -m tests.baseline COMMIT")
    commit = source.resolve(arguments[0])
    if commit is None:
        sys.exit(f"COMMIT must be a commit that git has, got {arguments[0]}")
    sample = disks.SAMPLES / commit[:8]
    if sample.exists():
        sys.exit(f"{sample} exists, and a sample is never rewritten")
    with tempfile.TemporaryDirectory() as scratch:
        exported = source.export(commit, Path(scratch, "source"), *source.NODES)
        disks.write_sample(exported, Path(scratch, "cluster"), sample)
    print(f"Wrote {sample}")


if __name__ == "__main__":
    main(sys.argv[1:])
