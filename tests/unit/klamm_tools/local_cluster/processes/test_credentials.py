"""The certificates and settings of a local cluster with TLS."""

import stat
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm.security import tls
from klamm_tools.local_cluster.processes import credentials
from klamm_tools.local_cluster.processes.cluster import LocalCluster

SERVERS = "127.0.0.1:9092"


def test_the_files_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    credentials.write(tmp_path, ("broker-1",), SERVERS)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert {file.name for file in files} == {
        "client.properties",
        "librdkafka.properties",
        "authority.pem",
        "authority.key",
        "admin.pem",
        "broker-1.pem",
    }
    assert {stat.S_IMODE(file.stat().st_mode) for file in files} == {0o600}


def test_the_authority_is_kept_over_restarts(tmp_path: Path) -> None:
    """So clients that trust it need no change."""
    credentials.write(tmp_path, ("broker-1",), SERVERS)
    node = tmp_path / "security/broker-1.pem"
    authority = credentials.authority_file(tmp_path)
    before = node.read_bytes(), authority.read_bytes()
    credentials.write(tmp_path, ("broker-1",), SERVERS)
    assert node.read_bytes() != before[0]
    assert authority.read_bytes() == before[1]


def test_clients_can_use_the_written_settings(tmp_path: Path) -> None:
    credentials.write(tmp_path, (), SERVERS)
    security = credentials.client_security_in(tmp_path)
    assert security.tls is not None
    material = tls.load(security.tls)
    assert material.key
    assert material.authorities == credentials.authority_file(tmp_path).read_bytes()


async def test_an_existing_cluster_cannot_change_to_tls(tmp_path: Path) -> None:
    await LocalCluster.open(tmp_path, controllers=1, brokers=1, base_port=0).close()
    with pytest.raises(StartError, match="was created without --secure"):
        LocalCluster.open(tmp_path, secure=True)
