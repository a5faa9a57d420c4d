"""Configures, formats, starts and stops one node of Klamm or of Apache Kafka.

    with Server(tmp_path, "node") as server:
        server.configure("process.roles=broker,controller", "node.id=1", ...)
        server.format()
        server.start()
        server.wait_logged("RUNNING")

The benchmarks use this module too. A test that only needs a working cluster uses running.py.
"""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from klamm_tools.local_cluster.processes.environment import node_environment
from tests.deadline import PROCESSES_S, until

JARS = Path(__file__).resolve().parents[2] / "build" / "kafka-jars"
"""The directory that `make kafka-jars` fills."""
QUICK_JVM_START = "-XX:TieredStopAtLevel=1"
"""Shortens the start of a JVM, at the cost of its top speed."""
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
LOG_TAIL_CHARACTERS = 3_000


@dataclass(frozen=True)
class Commands:
    """The command lines of one system, without their arguments."""

    storage: tuple[str, ...]
    """`kafka-storage`."""
    start: tuple[str, ...]
    """`kafka-server-start`."""


KLAMM_COMMANDS = Commands(
    storage=(str(Path(sys.executable).with_name("kafka-storage")),),
    start=(sys.executable, "-m", "klamm_tools.server"),
)


def kafka_commands(*jvm_options: str) -> Commands:
    """The commands of Apache Kafka, from the jars in `JARS`."""
    java = ("java", *jvm_options, "-cp", f"{JARS}/*")
    return Commands(storage=(*java, "kafka.tools.StorageTool"), start=(*java, "kafka.Kafka"))


class NodeFailedError(Exception):
    """A node could not be formatted, or has exited by itself. The message ends with its log."""


class Server:
    """One node's files and process. The end of a `with` block kills the process.

    DIRECTORY/NAME.log                 the output of all its starts
    DIRECTORY/NAME/                    its working directory
    DIRECTORY/NAME/server.properties   its configuration
    DIRECTORY/NAME/data                its disk, unless `data` names another place
    """

    def __init__(
        self,
        directory: Path,
        name: str,
        commands: Commands = KLAMM_COMMANDS,
        data: Path | None = None,
    ) -> None:
        self.home = directory.absolute() / name
        self.file = self.home / "server.properties"
        self.data = data or self.home / "data"
        self.log_file = directory.absolute() / f"{name}.log"
        self._commands = commands
        self._process: subprocess.Popen[bytes] | None = None
        self._log_bytes_before_start = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def configure(self, *lines: str) -> None:
        """Replace the configuration with these lines, and with the line for `log.dirs`."""
        self.home.mkdir(parents=True, exist_ok=True)
        self.file.write_text(f"log.dirs={self.data}\n")
        self.add_properties(*lines)

    def add_properties(self, *lines: str) -> None:
        """Add lines to the configuration. If a key appears twice, its last value applies."""
        with self.file.open("a") as file:
            file.writelines(f"{line}\n" for line in lines)

    def format(self, *options: str, cluster_id: str = CLUSTER_ID) -> None:
        """Run `kafka-storage format` with the configuration and these options.

        Raises:
            NodeFailedError: The command failed.
        """
        arguments = ("format", "-t", cluster_id, "-c", str(self.file), *options)
        formatter = self._spawn(*self._commands.storage, *arguments)
        try:
            status = formatter.wait(PROCESSES_S)
        finally:
            formatter.kill()
            formatter.wait()
        if status != 0:
            raise self._failure("could not be formatted")

    def start(self, *options: str) -> None:
        """Run `kafka-server-start` with the configuration and these options. Does not wait."""
        assert not self.is_running(), f"{self.home} is already running"
        self.log_file.touch()
        self._log_bytes_before_start = self.log_file.stat().st_size
        self._process = self._spawn(*self._commands.start, str(self.file), *options)

    @property
    def process(self) -> subprocess.Popen[bytes]:
        """The process of the last start, until `stop` or `kill` is called."""
        assert self._process is not None, f"{self.home} is not started"
        return self._process

    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def check(self) -> None:
        """Check that the node has not exited by itself.

        Raises:
            NodeFailedError: It has exited, and neither `stop` nor `kill` was called.
        """
        if self._process is not None and self._process.poll() is not None:
            raise self._failure(f"has exited with status {self._process.returncode}")

    def stop(self, timeout_s: float = PROCESSES_S) -> int:
        """Send SIGTERM, and return the exit status.

        Raises:
            subprocess.TimeoutExpired: The node did not exit in time, and was killed.
        """
        try:
            self.process.terminate()
            return self.process.wait(timeout_s)
        finally:
            self.kill()

    def kill(self) -> None:
        """Send SIGKILL if the node is running, and wait until its process has ended."""
        process = self._process
        if process is not None:
            process.kill()
            process.wait()
            self._process = None

    def log(self) -> str:
        """The output of all starts."""
        return self.log_file.read_text(errors="replace")

    def log_since_start(self) -> str:
        """The output of the last start."""
        return self.log_file.read_bytes()[self._log_bytes_before_start :].decode(errors="replace")

    def wait_logged(self, text: str) -> None:
        """Wait until the output of the last start contains `text`.

        Raises:
            NodeFailedError: The node has exited without logging it.
        """

        def is_logged() -> bool:
            has_exited = not self.is_running()  # First, so that its last lines are read too.
            if text in self.log_since_start():
                return True
            if has_exited:
                raise self._failure(f"has exited without logging {text!r}")
            return False

        until(is_logged, f"{self.home} to log {text!r}")

    def _spawn(self, *command: str) -> subprocess.Popen[bytes]:
        with self.log_file.open("ab") as log:
            return subprocess.Popen(
                command, stdout=log, stderr=log, cwd=self.home, env=node_environment()
            )

    def _failure(self, what: str) -> NodeFailedError:
        tail = self.log()[-LOG_TAIL_CHARACTERS:]
        return NodeFailedError(f"{self.home} {what}. The end of its log:\n{tail}")
