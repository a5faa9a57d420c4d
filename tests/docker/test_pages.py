"""What the README and the documentation do with Docker works as written.

Skipped if there is no Docker engine. tests/process/doc_pages.py says how a page is run.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docker import compose_cluster
from tests.docker.engine import OLD_COMPOSE, reserving
from tests.process.doc_pages import ALONE, check_page, pages

pytestmark = pytest.mark.docker


@pytest.fixture(autouse=True)
def removed(compose: list[str], container_logs: None) -> Iterator[None]:
    """Remove what the pages start: the Compose file's cluster, or a container named `klamm`."""
    try:
        with reserving("klamm"):
            yield
    finally:
        compose_cluster.project([*compose, "--profile", "five"]).remove()


@pytest.mark.parametrize("text", list(pages(with_docker=True)))
def test_a_page_works_as_written(
    text: str, compose: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if "grpcurl" in text and shutil.which("grpcurl") is None:
        pytest.skip("grpcurl is not installed")
    # The page gets another home directory, but Compose may be installed in the user's.
    monkeypatch.setenv("DOCKER_CONFIG", os.getenv("DOCKER_CONFIG", str(Path.home() / ".docker")))
    # No network of its own: the containers publish their ports in the machine's network.
    check_page(text, tmp_path, ALONE, "" if compose[0] == "docker" else OLD_COMPOSE)
