"""deploy/upgrade.sh takes a cluster from the released version to this one."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.baseline import source
from tests.docker import compose_cluster
from tests.docker.compose_cluster import CONSOLE, NODES
from tests.docker.engine import ROOT, docker, wait_until_healthy
from tests.process.verifying import verifying

pytestmark = [
    pytest.mark.docker,
    pytest.mark.long,
    pytest.mark.xdist_group("docker"),
    pytest.mark.timeout(1_800),
]

VARIABLES = {
    "CLUSTER_ID": "MkU3OEVBNTcwNTJENDM2Qg",
    "KLAMM_ADVERTISED_HOST": "localhost",
    "KAFKA_LOG_RETENTION_HOURS": "77",
    "KAFKA_LOG_RETENTION_BYTES": "999999999",
}
OVERRIDE = """\
services:
  broker-5:
    environment:
      KAFKA_LOG_RETENTION_HOURS: ${KAFKA_LOG_RETENTION_HOURS:-1}
      KAFKA_NUM_PARTITIONS: ${PARTITIONS}
      KAFKA_LOG_RETENTION_BYTES:
"""


@pytest.fixture
def released(compose: list[str], container_logs: None, tmp_path: Path) -> Iterator[None]:
    """A cluster that was started in another clone, with an override and variables."""
    clone = source.export(source.require_baseline(), tmp_path / "clone")
    (clone / "mine.yml").write_text(OVERRIDE)
    current = docker("inspect", "--format={{.Id}}", "klamm").strip()
    docker("build", "--network=host", "-qt", "klamm", f"-f{clone}/deploy/Dockerfile", str(clone))
    try:
        subprocess.run(
            [*compose, "-f", "deploy/docker-compose.yml", "-f", "mine.yml", "up", "-d"],
            cwd=clone,
            env={**os.environ, **VARIABLES, "PARTITIONS": "2"},
            check=True,
        )
        wait_until_healthy(*NODES)
        yield
    finally:
        docker("tag", current, "klamm")
        compose_cluster.remove_all(compose)


def upgrade(*options: str, **variables: str) -> tuple[int, str]:
    done = subprocess.run(
        [ROOT / "deploy" / "upgrade.sh", *options],
        env={**os.environ, **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    print(done.stdout)
    return done.returncode, done.stdout


def inspect(field: str) -> list[str]:
    return docker("inspect", f"--format={{{{json .{field}}}}}", *NODES, CONSOLE).splitlines()


def klamm(*words: str) -> str:
    return docker("exec", CONSOLE, "klamm", *words)


def test_from_the_released_version(released: None) -> None:
    ids = inspect("Id")
    ports = inspect("HostConfig.PortBindings")
    status, output = upgrade()
    assert (status, inspect("Id")) == (1, ids)
    assert "uses $PARTITIONS" in output

    klamm("topics", "create", "single", "--replication-factor", "1")
    status, output = upgrade(PARTITIONS="2")
    assert (status, inspect("Id")) == (1, ids)
    assert "cannot spare broker-4" in output
    assert "single" in output
    klamm("topics", "delete", "single")

    with verifying("--controller", "localhost:19193,localhost:19293,localhost:19393") as verifier:
        status, output = upgrade("--no-build", PARTITIONS="no number")
        assert status == 1
        assert "broker-5 is not ready" in output
        replaced = [old != new for old, new in zip(ids, inspect("Id"), strict=True)]
        assert replaced == [False, False, False, True, True, False, False]

        status, output = upgrade("--no-build", PARTITIONS="2")
        assert status == 0
        assert "broker-5 is not ready, so it is replaced first" in output
        verifier.wait_for_traffic()
        verifier.press_ctrl_c()
        verifier.report("passed")
    assert set(inspect("Image")) == {docker("inspect", "--format={{json .Id}}", "klamm").strip()}
    assert inspect("HostConfig.PortBindings") == ports
    environment = inspect("Config.Env")[4]
    for text in (VARIABLES["CLUSTER_ID"], "HOST://localhost:19592", "HOURS=77", "BYTES=999999999"):
        assert text in environment

    klamm("topics", "create", "single", "--replication-factor", "1")
    docker("kill", "klamm-controller-2", "klamm-controller-3")
    status, output = upgrade("--no-build", PARTITIONS="3")
    assert status == 1
    assert "several nodes are not ready" in output
    assert upgrade("--no-build", "--force", PARTITIONS="3")[0] == 0
    assert "KAFKA_NUM_PARTITIONS=3" in inspect("Config.Env")[4]
