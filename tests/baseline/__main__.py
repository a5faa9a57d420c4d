"""`python -m tests.baseline COMMIT` writes tests/golden/baseline for this commit."""

import sys
import tempfile
from pathlib import Path

from tests.baseline import disks, source


def main(arguments: list[str]) -> None:
    if len(arguments) != 1:
        sys.exit("Name the new baseline: make baseline COMMIT=HEAD")
    commit = source.resolve(arguments[0])
    if commit is None:
        sys.exit(f"COMMIT must be a commit that git has, got {arguments[0]}")
    with tempfile.TemporaryDirectory() as scratch:
        exported = source.export(commit, Path(scratch, "source"), "proto", *source.NODES)
        protos = source.compile_protos(exported)
        disks.write_golden_disks(exported, Path(scratch, "cluster"))
    source.PROTOS_FILE.write_bytes(protos)
    source.COMMIT_FILE.write_text(f"{commit}\n")
    print(f"The baseline is {commit}. Commit tests/golden/baseline.")


if __name__ == "__main__":
    main(sys.argv[1:])
