"""Fixtures of the tests with containers. They skip a test if Docker or Compose is missing."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docker import compose_cluster
from tests.docker.engine import (
    PROJECT,
    ROOT,
    Project,
    compose_command,
    docker,
    has_engine,
    keeping_logs,
)


@pytest.fixture(scope="session")
def image() -> None:
    if not has_engine():
        pytest.skip("no Docker engine can be had here")
    docker("build", "--network", "host", "-q", "-f", "deploy/Dockerfile", "-t", "klamm", str(ROOT))


@pytest.fixture(scope="session")
def compose(image: None) -> list[str]:
    """The command that runs Compose. A cluster that was started earlier is removed, because the
    tests need its names and ports."""
    command = compose_command()
    if command is None:
        pytest.skip("no compose can be had here")
    compose_cluster.project(command).remove()
    return command


@pytest.fixture
def container_logs(image: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep the logs of a test's containers. Not in `tmp_path`, which some tests mount in one."""
    with keeping_logs(tmp_path_factory.mktemp("containers")):
        yield


@pytest.fixture
def up(compose: list[str], container_logs: None) -> Iterator[Callable[[str], Project]]:
    """A function that starts a file of the directory `switched`, given its name."""
    with ExitStack() as cleanup:

        def start(name: str) -> Project:
            file = Path(__file__).with_name("switched") / f"{name}.yml"
            project = Project([*compose, "-p", PROJECT, "-f", str(file)])
            cleanup.callback(project.remove)
            project.run("up", "-d", "--force-recreate", "--renew-anon-volumes")
            return project

        yield start
