"""What the README and the documentation do with Docker works as written.

Skipped if there is no Docker engine. tests/process/doc_pages.py says how a page is run.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docker import compose_cluster
from tests.docker.engine import OLD_COMPOSE, ROOT, reserving
from tests.process.doc_pages import ALONE, check_page, pages, split_at_docker

pytestmark = [pytest.mark.docker, pytest.mark.xdist_group("docker")]


@pytest.fixture(autouse=True)
def removed(compose: list[str], container_logs: None) -> Iterator[None]:
    """Remove what the pages start: the Compose file's cluster, or a container named `klamm`."""
    try:
        with reserving("klamm"):
            yield
    finally:
        compose_cluster.remove_all(compose)


@pytest.mark.parametrize("text", list(pages(with_docker=True)))
def test_a_page_works_as_written(
    text: str, compose: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check(text, compose, tmp_path, monkeypatch)


@pytest.mark.long
def test_the_readmes_steps_work_on_the_secured_cluster(
    compose: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, text = split_at_docker((ROOT / "README.md").read_text())
    copy = "docker cp klamm-console:/etc/klamm/client/. $HERE"
    tls = "-cacert $HERE/authority.pem -cert $HERE/admin.pem -key $HERE/admin.pem"
    text = text.replace("docker-compose.yml", "docker-compose.yml -f deploy/secure.yml")
    text = text.replace("grpcurl -plaintext", f"{copy}; grpcurl {tls}")
    check(text, compose, tmp_path, monkeypatch)


def check(text: str, compose: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if "grpcurl" in text and shutil.which("grpcurl") is None:
        pytest.skip("grpcurl is not installed")
    # The page gets another home directory, but Compose may be installed in the user's.
    monkeypatch.setenv("DOCKER_CONFIG", os.getenv("DOCKER_CONFIG", str(Path.home() / ".docker")))
    # No network of its own: the containers publish their ports in the machine's network.
    check_page(text, tmp_path, ALONE, "" if compose[0] == "docker" else OLD_COMPOSE)
