"""Runs `docker` and Compose, and the projects in the directory `switched`."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

PROJECT = "klammswitched"

OLD_COMPOSE = """\
docker() {
  if [ "$1" != compose ]; then command docker "$@"; return; fi
  shift
  docker-compose "${@/#--wait/--detach}"
  if [[ " $* " = *" --wait "* ]]; then
    while command docker ps --filter name=klamm- | grep -E 'starting|unhealthy'; do sleep 1; done
  fi
}
"""
"""Lets `docker compose` run docker-compose 1.29, which lacks `--wait`."""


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


class Project:
    def __init__(self, compose: list[str], name: str) -> None:
        file = Path(__file__).with_name("switched") / f"{name}.yml"
        self._command = [*compose, "-p", PROJECT, "-f", str(file)]

    def run(self, *arguments: str) -> str:
        """Run a command of Compose, and return its standard output."""
        done = subprocess.run(
            [*self._command, *arguments], capture_output=True, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


def container(service: str) -> str:
    labels = (f"project={PROJECT}", f"service={service}")
    return docker("ps", "-aq", *(f"-flabel=com.docker.compose.{it}" for it in labels)).strip()
