"""Runs `docker` and Compose."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from tests.container_logs import following_logs
from tests.deadline import until

ROOT = Path(__file__).resolve().parents[2]

PROJECT = "klammswitched"
"""The name under which Compose runs the files in the directory `switched`."""

OLD_COMPOSE = """\
export REAL_DOCKER=$(command -v docker)
WRAPPER=$(mktemp -d)/docker
cat > $WRAPPER <<'END'
#!/bin/bash -e
if [ "$1" != compose ]; then exec "$REAL_DOCKER" "$@"; fi
shift
if [[ " $* " != *" --wait "* ]]; then exec docker-compose "$@"; fi
docker-compose "${@/#--wait/--detach}"
while "$REAL_DOCKER" ps --filter name=klamm- | grep -E 'starting|unhealthy'; do sleep 1; done
END
chmod +x $WRAPPER
PATH=${WRAPPER%/*}:$PATH
"""
"""Lets `docker compose` run docker-compose 1.29, which lacks `--wait`. A shell function would not
reach the commands that a page runs in a second terminal."""


def has_engine() -> bool:
    if shutil.which("docker") is None:
        return False
    return not subprocess.run(["docker", "info"], capture_output=True, check=False).returncode


def compose_command() -> list[str] | None:
    """`docker compose`, which the pages use, or else `docker-compose`; None if both are missing, or
    the engine is."""
    if not has_engine():
        return None
    plugin = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False)
    if plugin.returncode == 0:
        return ["docker", "compose"]
    return None if shutil.which("docker-compose") is None else ["docker-compose"]


def docker(*arguments: str, timeout_s: float = 600) -> str:
    done = subprocess.run(
        ["docker", *arguments], capture_output=True, text=True, timeout=timeout_s, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def health(node: str) -> str:
    return docker("inspect", "-f", "{{.State.Health.Status}}", node).strip()


def wait_until_healthy(*names: str) -> None:
    def are_healthy() -> bool:
        statuses = docker("inspect", "-f", "{{.State.Health.Status}}", *names).split()
        return set(statuses) == {"healthy"}

    until(are_healthy, f"{', '.join(names)} to be healthy")


def keeping_logs(directory: Path) -> AbstractContextManager[None]:
    """Write the log of each container of Klamm's image that starts meanwhile to a file."""
    watch = (
        "docker",
        "events",
        f"--since={time.time():.6f}",  # A container may start before this command has connected.
        "--filter=event=start",
        "--filter=image=klamm",
        "--format={{.Actor.Attributes.name}} {{.TimeNano}}",
    )
    return following_logs(watch, ("docker", "logs", "--follow"), directory)


@contextmanager
def reserving(name: str) -> Iterator[None]:
    """Remove any container with this name, and its anonymous volumes, both before and after."""
    docker("rm", "--force", "--volumes", name)
    try:
        yield
    finally:
        docker("rm", "--force", "--volumes", name)


class Project:
    def __init__(self, command: list[str]) -> None:
        """`command` runs Compose, with the options that select the project."""
        self._command = command

    def run(self, *arguments: str) -> str:
        """Run a command of Compose, and return its standard output."""
        done = subprocess.run(
            [*self._command, *arguments], capture_output=True, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def remove(self) -> None:
        """Remove the containers, volumes and network, without waiting for a clean shutdown."""
        self.run("down", "--volumes", "--timeout", "0")


def container(service: str) -> str:
    labels = (f"project={PROJECT}", f"service={service}")
    return docker("ps", "-aq", *(f"-flabel=com.docker.compose.{it}" for it in labels)).strip()
