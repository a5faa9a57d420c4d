"""Inspects the real container on behalf of `plan`, which does no I/O itself."""

import os
import secrets
import socket
import subprocess
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path

from klamm.common.errors import StartError
from klamm.common.private_files import replace_file
from klamm.config.load import read_text

COMMAND_TIMEOUT_S = 10


def controllers_file() -> Path:
    """The file that lists a running container's controllers, as host:port,…."""
    return Path(os.environ.get("TMPDIR") or "/tmp", "klamm-controllers")  # noqa: S108


def broker_file() -> Path:
    """The file that describes a container's running broker. It is a JSON object with the
    `cluster_id` and the advertised `listeners`, each with an `address` and a
    `security_protocol`."""
    return controllers_file().with_name("klamm-broker")


def write_secret(path: str, text: str) -> str:
    """Write a file that only its owner can read, and return its text.

    Raises:
        StartError.
    """
    try:
        Path(path).parent.mkdir(0o700, parents=True, exist_ok=True)
        replace_file(Path(path), text)
    except OSError as error:
        raise StartError(
            f"{path} cannot be written: {error.strerror}. Set KAFKA_INTER_BROKER_PASSWORD instead."
        ) from error
    return text


class RealMachine:
    """See `configuration.Machine`."""

    @property
    def hostname(self) -> str:
        return socket.gethostname()

    def read(self, path: str) -> str | None:
        return read_text(Path(path)) if self.exists(path) else None

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def secret(self, path: str) -> str:
        return self.read(path) or write_secret(path, secrets.token_hex())

    def is_mounted(self, path: str) -> bool:
        return path in self._mount_points

    @cached_property
    def _mount_points(self) -> frozenset[str]:
        # os.path.ismount misses volumes on the file system of the container's own files.
        table = Path("/proc/self/mounts")
        lines = table.read_text(errors="replace").splitlines() if table.exists() else ()
        return frozenset(line.split()[1] for line in lines)

    def can_write(self, directory: str) -> bool:
        path = Path(directory).absolute()
        existing = next(filter(os.path.exists, (path, *path.parents)))
        return os.access(existing, os.W_OK | os.X_OK)

    def resolves_to_self(self, host: str) -> bool:
        try:
            address = socket.gethostbyname(host)
            with socket.socket() as probe:
                probe.bind((address, 0))
        except (OSError, UnicodeError):
            return False
        return not ip_address(address).is_loopback

    def output(self, command: str) -> str | None:
        try:
            process = subprocess.run(  # noqa: S603 - the container's owner has written the command
                ["/bin/bash", "-c", command],
                stdout=subprocess.PIPE,
                text=True,
                errors="replace",
                timeout=COMMAND_TIMEOUT_S,
                check=True,
            )
        except (OSError, subprocess.SubprocessError):
            return None
        return process.stdout.strip()
