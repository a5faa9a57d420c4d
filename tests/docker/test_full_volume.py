"""A topic fills the volume of a container with both roles, and there is a way out.

Skipped if there is no Docker engine.
"""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.deadline import until
from tests.docker.engine import docker, reserving
from tests.process.full_disk_scenario import CLIENT_SOURCE, DISK_MIB, fill_and_free
from tests.process.small_disks import mount, unmount

NAME = "klamm-full"
STARTED = "Kafka Server started"

pytestmark = pytest.mark.docker


@pytest.fixture
def container(container_logs: None, tmp_path: Path) -> Iterator[None]:
    """With a file system of the host, because one of Docker's `--tmpfs` ends with the process."""
    if why := mount(tmp_path, f"{DISK_MIB}m"):
        pytest.skip(why)
    try:
        with reserving(NAME):
            docker("run", "-d", "--name", NAME, "-v", f"{tmp_path}:/var/lib/klamm", "klamm")
            until(lambda: STARTED in docker("logs", NAME), "the node to serve")
            yield
    finally:
        unmount(tmp_path)


@pytest.mark.usefixtures("container")
def test_the_node_starts_on_a_full_volume_and_it_can_be_freed() -> None:
    def restart() -> None:
        starts = docker("logs", NAME).count(STARTED)
        docker("kill", NAME)
        docker("start", NAME)
        until(lambda: docker("logs", NAME).count(STARTED) > starts, "the node to serve again")
        docker("exec", NAME, "python", "-S", "/opt/klamm/share/healthcheck.py")

    step = partial(docker, "exec", NAME, "python", "-c", CLIENT_SOURCE, "localhost:9092")
    fill_and_free(step, restart)
