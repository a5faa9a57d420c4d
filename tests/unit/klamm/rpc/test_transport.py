"""gRPC with TLS: accepted and refused connections, and renewed certificates."""

import asyncio
from pathlib import Path

import grpc
import grpc.aio
import pytest

from klamm.common.errors import UnreachableError
from klamm.config.broker import BrokerConfig
from klamm.config.security import TlsConfig
from klamm.rpc.status import from_call
from klamm.rpc.transport import Transport
from klamm.security import certificates
from klamm_tools.local_cluster.processes.certificate_authority import Authority, Certificate
from tests.deadline import DEADLINE_S
from tests.unit.klamm.rpc.echo import Echo, path, serving
from tests.unit.klamm.rpc.raw_calls import unary_unary

HERE = ["127.0.0.1"]


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority.new("tests")


def config(directory: Path, trusted: Authority, own: Certificate | None) -> TlsConfig:
    """The configuration of a node with the certificate `own`, which requires client certificates of
    the authority `trusted`."""
    directory.mkdir(exist_ok=True)
    (directory / "trusted.pem").write_bytes(trusted.pem.certificate)
    keys = {"ssl_truststore_location": str(directory / "trusted.pem")}
    if own is not None:
        (directory / "own.pem").write_bytes(own.key + own.certificate)
        keys["ssl_keystore_location"] = str(directory / "own.pem")
    made = BrokerConfig.for_tests(
        listener_security_protocol_map="CONTROLLER:SSL,PLAINTEXT:PLAINTEXT",
        ssl_client_auth="required",
        **keys,
    ).controller_tls
    assert made is not None
    return made


async def said(transport: Transport, port: int) -> str:
    """`ok`, or why there is no connection."""
    address = f"127.0.0.1:{port}"
    async with transport.open_channel(address) as channel:
        try:
            answer = await unary_unary(channel, path("One"))(b"ko", timeout=DEADLINE_S)
        except grpc.aio.AioRpcError as error:
            reason = await transport.explain(address)
            return reason if isinstance(from_call(error), UnreachableError) else "not definite"
    return bytes(answer).decode()


@pytest.mark.parametrize(
    ("caller", "answer"),
    [
        ("good", "ok"),
        ("expired", "does not accept the certificate of CN=alice: it expired"),
        ("foreign", "must be signed by an authority that the server trusts"),
        ("without", "does not accept clients without a certificate"),
        ("distrustful", "is not trusted: unable to get local issuer certificate"),
        ("in plain text", "requires TLS, but the client used plaintext"),
    ],
)
async def test_which_connections_succeed(
    authority: Authority, tmp_path: Path, caller: str, answer: str
) -> None:
    stranger = Authority.new("another")
    server = Transport(
        config(tmp_path / "server", authority, authority.issue("CN=controller-1", HERE))
    )
    own = {
        "expired": authority.issue("CN=alice", days=0),
        "foreign": stranger.issue("CN=alice"),
        "without": None,
    }.get(caller, authority.issue("CN=alice"))
    trusted = stranger if caller == "distrustful" else authority
    client = Transport(None if caller == "in plain text" else config(tmp_path / "c", trusted, own))
    async with serving(Echo(), credentials=server.server_credentials()) as port:
        assert answer in await said(client, port)


async def test_tls_to_a_plain_text_port(authority: Authority, tmp_path: Path) -> None:
    client = Transport(config(tmp_path, authority, authority.issue("CN=alice")))
    async with serving(Echo()) as port:
        assert "uses plaintext" in await said(client, port)
    assert await client.explain(f"127.0.0.1:{port}") == "", (
        "without a server, TLS is not the reason"
    )


async def test_a_certificate_for_another_host(authority: Authority, tmp_path: Path) -> None:
    server = Transport(
        config(tmp_path / "server", authority, authority.issue("CN=controller-1", ["elsewhere"]))
    )
    client = Transport(config(tmp_path / "client", authority, authority.issue("CN=alice")))
    async with serving(Echo(), credentials=server.server_credentials()) as port:
        assert "not valid for '127.0.0.1'" in await said(client, port)


@pytest.mark.slow
async def test_renewed_certificates_of_servers_and_clients(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They have a new authority. Existing connections stay open, and new ones need the new
    certificates."""
    monkeypatch.setattr(certificates, "CHECK_INTERVAL_S", 0.001)
    after = Authority.new("the next")
    server_config = config(tmp_path / "server", authority, authority.issue("CN=one", HERE))
    client_config = config(tmp_path / "client", authority, authority.issue("CN=alice"))
    server = Transport(server_config)
    client = Transport(client_config)
    async with serving(Echo(), credentials=server.server_credentials()) as port:
        address = f"127.0.0.1:{port}"
        async with client.open_channel(address) as early:
            call = unary_unary(early, path("One"))
            assert await call(b"ko", timeout=DEADLINE_S) == b"ok"
            idle = client.open_channel(address)
            for transport in (server, client):
                await renewed(transport, transport is server, tmp_path, after)
            assert client.is_outdated(idle)
            await idle.close()
            assert not client.is_outdated(early), "existing connections must stay open"
            assert await call(b"ko", timeout=DEADLINE_S) == b"ok"
        assert await said(client, port) == "ok"
        former = Transport(config(tmp_path / "former", authority, authority.issue("CN=bob")))
        assert "is not trusted" in await said(former, port)


async def renewed(transport: Transport, is_server: bool, where: Path, by: Authority) -> None:
    """Write new files, and let the transport read them."""
    watch = asyncio.create_task(transport.renew())
    for _ in range(2):  # At the first attempt, one of the two files may still be the old one.
        channel = transport.open_channel("127.0.0.1:1")
        async with asyncio.timeout(DEADLINE_S):
            while not transport.is_outdated(channel):
                config(where / ("server" if is_server else "client"), by, by.issue("CN=new", HERE))
                await asyncio.sleep(0.01)
        await channel.close()
    watch.cancel()
