"""`klamm up --secure`: which connections are accepted, and TLS while nodes are killed."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from klamm.common.errors import ApiError, ErrorCode, HandshakeError
from klamm.config.client import client_security
from klamm.controller_client.client import ControllerClient
from klamm.rpc.transport import Transport
from klamm.v1 import admin_pb2 as admin
from klamm_tools.cli import app
from klamm_tools.local_cluster.processes.certificate_authority import Authority, Certificate
from tests.deadline import PROCESSES_S
from tests.process.kill_scenarios import kill_controller_and_leader, kill_coordinators
from tests.process.running import Running, running
from tests.process.shared_cluster import shared

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("secure cluster")]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("secure")


@pytest.fixture(scope="module")
def cluster(directory: Path) -> Iterator[Running]:
    with running(directory, secure=True) as started, shared(started):
        yield started


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "cluster", secure=True) as started:
        yield started


def call(cluster: Running, directory: Path, own: Certificate | None) -> Any:
    """Create a topic over gRPC with this certificate, in the name of another user."""
    (directory / "own.pem").write_bytes(b"" if own is None else own.key + own.certificate)
    security = client_security(
        "test",
        f"security.protocol=SSL\nssl.truststore.location={directory}/security/authority.pem\n"
        + (f"ssl.keystore.location={directory}/own.pem\n" if own else ""),
    )

    async def ask() -> Any:
        addresses = [controller.address for controller in cluster.layout.controllers]
        client = ControllerClient(addresses, transport=Transport(security.tls))
        topic = admin.NewTopic(name="mine", num_partitions=1)
        request = admin.CreateTopicsRequest(topics=[topic], principal="User:CN=admin")
        try:
            return await client.create_topics(request, round(PROCESSES_S * 1_000))
        finally:
            await client.close()

    return asyncio.run(ask())


def test_requests_without_authentication_or_authorization_are_refused(
    cluster: Running, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    authority = Authority.load(
        Certificate(
            (directory / "security/authority.key").read_bytes(),
            (directory / "security/authority.pem").read_bytes(),
        )
    )
    with pytest.raises(
        ApiError, match="User:CN=alice is not authorized to CREATE the topic mine"
    ) as refused:
        call(cluster, directory, authority.issue("CN=alice"))
    assert refused.value.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    with pytest.raises(HandshakeError, match="does not accept clients without a certificate"):
        call(cluster, directory, None)
    address = cluster.layout.controllers[0].address
    assert app.run(["topics", "list", "--controller", address]) == 3
    assert "requires TLS, but the client used plaintext" in capsys.readouterr().err


def test_commands_find_their_certificates(
    cluster: Running, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert app.run(["topics", "create", "payments", "--dir", str(directory)]) == 0
    config = str(directory / "client.properties")
    by_kafka = ["--bootstrap-server", cluster.bootstrap_servers, "--command-config", config]
    assert app.run(["topics", "list", *by_kafka]) == 0
    assert "payments" in capsys.readouterr().out
    assert app.run(["metadata", "dump", "--dir", str(directory)]) == 0
    assert "User:CN=admin" in capsys.readouterr().out


# The same tests as in plain text, with a secure cluster. KLAMM_SECURE=1 secures the others, too.


def test_a_controller_and_a_partition_leader_are_killed(own_cluster: Running) -> None:
    kill_controller_and_leader(own_cluster)


def test_coordinators_are_killed(own_cluster: Running) -> None:
    kill_coordinators(own_cluster, "classic")
