"""What the README and the documentation do with Docker works as written.

Skipped if there is no Docker engine. tests/process/doc_pages.py says how a page is run.
"""

import os
import shutil
from pathlib import Path

import pytest

from tests.docker.engine import OLD_COMPOSE, compose_command
from tests.process.doc_pages import ALONE, check_page, pages

pytestmark = pytest.mark.docker


@pytest.mark.parametrize("text", list(pages(with_docker=True)))
def test_a_page_works_as_written(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    compose = compose_command()
    if compose is None:
        pytest.skip("no Docker engine, or no compose, can be had here")
    if "grpcurl" in text and shutil.which("grpcurl") is None:
        pytest.skip("grpcurl is not installed")
    # The page gets another home directory, but Compose may be installed in the user's.
    monkeypatch.setenv("DOCKER_CONFIG", os.getenv("DOCKER_CONFIG", str(Path.home() / ".docker")))
    # No network of its own: the containers publish their ports in the machine's network.
    check_page(text, tmp_path, ALONE, "" if compose[0] == "docker" else OLD_COMPOSE)
