"""Fixtures of the tests with containers. They skip a test if Docker or Compose is missing."""

from collections.abc import Callable, Iterator

import pytest

from tests.docker.engine import ROOT, Project, compose_command, docker, has_engine


@pytest.fixture(scope="module")
def image() -> None:
    if not has_engine():
        pytest.skip("no Docker engine can be had here")
    docker("build", "--network", "host", "-q", "-f", "deploy/Dockerfile", "-t", "klamm", str(ROOT))


@pytest.fixture
def up() -> Iterator[Callable[[str], Project]]:
    compose = compose_command()
    if compose is None:
        pytest.skip("no compose can be had here")
    projects: list[Project] = []

    def start(name: str) -> Project:
        projects.append(Project(compose, name))
        projects[0].run("up", "-d", "--force-recreate", "--renew-anon-volumes")
        return projects[0]

    yield start
    for project in projects:
        try:
            print(project.run("logs", "--no-color", "--tail=100"))  # Shown if the test has failed.
        finally:
            project.run("down", "-v", "-t", "0")
