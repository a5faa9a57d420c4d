"""`klamm console --host 0.0.0.0` without a token shows the cluster, and cannot change it."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from klamm_tools.http.listening import TOKEN_VARIABLE
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process

BODY = {"value": {"type": "STRING", "data": "forged"}}


@pytest.fixture
def kafka(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(controllers=1, brokers=1, directory=tmp_path) as cluster:
        yield cluster


def test_no_route_changes_anything(kafka: Cluster, tmp_path: Path) -> None:
    """Also routes with GET, which are allowed, must not create the topic that they name."""
    kafka.create_topic("orders")
    kafka.produce("orders", "real")
    controller = cluster_file.read(tmp_path).controllers[0].address
    words = ["console", "--controller", controller, "--host", "0.0.0.0"]
    with subprocess.Popen(
        [sys.executable, "-m", "klamm_tools.cli", *words, "--port", "0"],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, TOKEN_VARIABLE: ""},
    ) as console:
        try:
            assert console.stdout is not None
            url = console.stdout.readline().split()[-1]
            with httpx.Client(base_url=url, timeout=PROCESSES_S) as client:
                for name in ("orders", "missing"):
                    call_every_route(client, name)
                assert "real" in client.get("/v3/clusters/-/topics/orders/records").text
        finally:
            console.terminate()
    assert kafka.records("orders") == ["real"]
    assert not kafka.topics("missing")


def call_every_route(client: httpx.Client, name: str) -> None:
    """`name` is used for topics and groups."""
    for template, methods in client.get("/openapi.json").json()["paths"].items():
        path = re.sub("{topic}|{group}", name, template.replace("{cluster_id}", "-"))
        if path == "/api/changes":
            path += "?offset=0"
        for method in methods:
            status = client.request(method, re.sub("{.*?}", "0", path), json=BODY).status_code
            assert status in ((200, 400, 404) if method == "get" else (403,)), (method, path)
