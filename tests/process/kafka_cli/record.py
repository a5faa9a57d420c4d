"""Runs the commands with Apache Kafka's own tools, and writes their results into the *.toml files.

    python -m tests.process.kafka_cli.record KAFKA/bin HOST:PORT FILE.toml…

Start a fresh node for each file, with its `config`: earlier topics and groups would be in the
results.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from tests.process.kafka_cli import cases

TIMEOUT_S = 60


def main(binaries: Path, bootstrap_servers: str, paths: list[Path]) -> None:
    for path in paths:
        recorded = cases.read(path)
        with tempfile.TemporaryDirectory() as directory:
            for case in recorded:
                tool, *arguments = case.arguments(bootstrap_servers, Path(directory))
                done = subprocess.run(
                    [binaries / f"{tool}.sh", *arguments],
                    input=case.stdin,
                    capture_output=True,
                    text=True,
                    timeout=TIMEOUT_S,
                    check=False,
                )
                case.status = done.returncode
                case.out = cases.without_log(done.stdout)
                case.err = cases.without_log(done.stderr, case.out)
                print(case.status, case.run, flush=True)
        cases.write(path, recorded)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], list(map(Path, sys.argv[3:])))
