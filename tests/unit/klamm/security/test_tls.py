"""Keystores and truststores in their usual formats, and the resulting TLS contexts."""

import asyncio
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12

from klamm.common.errors import StartError
from klamm.config.broker import BrokerConfig
from klamm.config.security import TlsConfig
from klamm.security import certificates, tls
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S, wait_until


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority.new("tests")


def config(**keys: object) -> TlsConfig:
    spelt = {f"ssl_{key}": str(value) for key, value in keys.items()}
    made = BrokerConfig.for_tests(listeners="SSL://127.0.0.1:0", **spelt)
    found = made.security["SSL"].tls
    assert found is not None
    return found


async def greeted(server: ssl.SSLContext, client: ssl.SSLContext, name: str = "localhost") -> str:
    """Connect. Returns the subject of the client's certificate, as the server sees it."""
    seen = asyncio.get_running_loop().create_future()

    async def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.set_result(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=server) as listening:
        port = listening.sockets[0].getsockname()[1]
        async with asyncio.timeout(DEADLINE_S):
            reader, writer = await asyncio.open_connection(
                "127.0.0.1", port, ssl=client, server_hostname=name
            )
            await reader.read()
            writer.close()
            der = await seen
    return "" if der is None else x509.load_der_x509_certificate(der).subject.rfc4514_string()


async def shown(server: ssl.SSLContext, authority: Authority) -> str:
    """Returns the subject of the server's certificate."""
    client = ssl.create_default_context(cadata=authority.pem.certificate.decode())
    client.verify_flags |= ssl.VERIFY_X509_STRICT  # The default since Python 3.13.
    accepted: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    async with await asyncio.start_server(
        lambda _, writer: accepted.put_nowait(writer), "127.0.0.1", 0, ssl=server
    ) as listening:
        port = listening.sockets[0].getsockname()[1]
        _, writer = await asyncio.open_connection("localhost", port, ssl=client)
        der = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        for end in (await accepted.get(), writer):
            end.transport.abort()  # A clean end of TLS would outlast the test.
    return x509.load_der_x509_certificate(der).subject.rfc4514_string()


def written(path: Path, data: bytes) -> Path:
    path.write_bytes(data)
    return path


@pytest.mark.parametrize("form", ["pem", "encrypted", "pkcs12", "keys"])
async def test_keystores_in_each_format(authority: Authority, tmp_path: Path, form: str) -> None:
    issued = authority.issue("CN=broker,O=Klamm\\, Inc", ["localhost"])
    trusted = written(tmp_path / "authority.pem", authority.pem.certificate)
    key = serialization.load_pem_private_key(issued.key, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    certificate = x509.load_pem_x509_certificate(issued.certificate)
    secret = serialization.BestAvailableEncryption(b"secret")
    match form:
        case "pem":
            file = written(tmp_path / "store", issued.key + issued.certificate)
            made = config(keystore_location=file, truststore_location=trusted)
        case "encrypted":
            pem = key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, secret
            )
            file = written(tmp_path / "store", issued.certificate + pem)
            made = config(
                keystore_location=file, key_password="secret", truststore_location=trusted
            )
        case "pkcs12":
            store = pkcs12.serialize_key_and_certificates(None, key, certificate, None, secret)
            file = written(tmp_path / "store", store)
            made = config(
                keystore_location=file, keystore_password="secret", truststore_location=trusted
            )
        case _:
            made = config(
                keystore_key=issued.key.decode(),
                keystore_certificate_chain=issued.certificate.decode(),
                truststore_certificates=authority.pem.certificate.decode(),
            )
    material = tls.load(made)
    server = tls.server_context(made, material)
    client = tls.client_context(made, material)
    assert await greeted(server, client) == ""
    server.verify_mode = ssl.CERT_REQUIRED
    assert await greeted(server, client) == "CN=broker,O=Klamm\\, Inc"
    with pytest.raises(ssl.SSLCertVerificationError, match="elsewhere"):
        await greeted(server, client, "elsewhere")


JKS = Path(__file__).with_name("keytool.jks")
"""Made by Java's keytool: a key for localhost, whose certificate has a signature with SHA-1, and
the certificate of its authority."""
JKS_KEYS = {
    "keystore_location": JKS,
    "keystore_password": "store-secret",
    "key_password": "key-secret",
    "truststore_location": JKS,
}


async def test_a_listener_serves_with_a_jks_file_of_keytool() -> None:
    made = config(**JKS_KEYS)
    material = tls.load(made)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.set_ciphers("DEFAULT:@SECLEVEL=0")
    client.load_verify_locations(cadata=material.authorities.decode())
    assert await greeted(tls.server_context(made, material), client) == ""


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ({"keystore_password": "wrong"}, "the keystore password is wrong"),
        ({"key_password": "wrong"}, "the private key password is wrong"),
    ],
)
def test_a_jks_file_is_refused(keys: dict[str, str], said: str) -> None:
    made = config(**JKS_KEYS | keys)
    with pytest.raises(StartError, match=said):
        tls.server_context(made, tls.load(made))


@pytest.mark.may_skip
def test_a_listener_that_verifies_clients_does_not_lower_its_security_level(
    caplog: pytest.LogCaptureFixture,
) -> None:
    lenient = config(**JKS_KEYS)
    tls.server_context(lenient, tls.load(lenient))
    if not caplog.records:
        pytest.skip("this OpenSSL loads a certificate that was signed with SHA-1 at any level")
    strict = config(**JKS_KEYS, client_auth="required")
    with pytest.raises(StartError, match=r"too weak\. Create one"):
        tls.server_context(strict, tls.load(strict))


def test_a_truncated_jks_file_is_refused(tmp_path: Path) -> None:
    data = JKS.read_bytes()
    for length in range(4, len(data), 37):
        made = config(keystore_location=written(tmp_path / "store", data[:length]))
        with pytest.raises(StartError, match="is truncated"):
            tls.load(made)


def test_the_error_for_an_invalid_file_names_it(tmp_path: Path) -> None:
    for data, said in (
        (b"", r"ssl\.keystore of SSL: a private key and its certificates cannot be read"),
        (b"-----BEGIN nonsense", "cannot be read from .*store"),
        (b"\xfe\xed\xfe\xed\0\0\0\2", "JKS file is truncated"),
    ):
        file = written(tmp_path / "store", data)
        with pytest.raises(StartError, match=said):
            tls.load(config(keystore_location=file))
    with pytest.raises(StartError, match=r"ssl\.keystore\.location=/nowhere of SSL: No such file"):
        tls.load(config(keystore_location="/nowhere"))


def test_without_a_temporary_file_the_error_says_so(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    issued = authority.issue("CN=broker", ["localhost"])
    made = config(keystore_location=written(tmp_path / "store", issued.key + issued.certificate))
    monkeypatch.setattr("tempfile.tempdir", "/nowhere")
    with pytest.raises(StartError, match=r"temporary file.*No such file.*TMPDIR"):
        tls.server_context(made, tls.load(made))


async def test_renewed_certificates_are_used(
    authority: Authority,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(certificates, "CHECK_INTERVAL_S", 0.001)
    store = tmp_path / "store"

    def put(subject: str) -> None:
        issued = authority.issue(subject, ["localhost"])
        written(tmp_path / "new", issued.key + issued.certificate).rename(store)

    put("CN=first")
    made = config(keystore_location=store)
    server = certificates.of(made).server_context()
    renewing = asyncio.create_task(certificates.of(made).keep_renewing())
    assert await shown(server, authority) == "CN=first"
    written(tmp_path / "new", b"broken").rename(store)
    await wait_until(
        lambda: "failed to load the new certificate; keeping the old one" in caplog.text
    )
    assert await shown(server, authority) == "CN=first"
    put("CN=second")
    async with asyncio.timeout(DEADLINE_S):
        while await shown(server, authority) != "CN=second":
            pass
    renewing.cancel()


async def test_certificates_of_a_removed_authority_are_refused(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a restart."""
    monkeypatch.setattr(certificates, "CHECK_INTERVAL_S", 0.001)
    stolen = Authority.new("stolen")
    store = tmp_path / "store"
    trusted = tmp_path / "trusted"
    issued = authority.issue("CN=broker", ["localhost"])
    written(store, issued.key + issued.certificate)
    written(trusted, authority.pem.certificate + stolen.pem.certificate)
    made = config(
        keystore_location=store,
        truststore_location=trusted,
        client_auth="required",
        enabled_protocols="TLSv1.2",  # The handshake fails.
    )
    server = certificates.of(made).server_context()
    keeping = asyncio.create_task(certificates.of(made).keep_renewing())

    def client(signed_by: Authority) -> ssl.SSLContext:
        own = signed_by.issue("CN=client")
        shown = config(keystore_location=written(tmp_path / "own", own.key + own.certificate))
        context = tls.client_context(shown, tls.load(shown))
        context.load_verify_locations(cadata=authority.pem.certificate.decode())
        return context

    thief = client(stolen)
    friend = client(authority)
    assert await greeted(server, thief) == "CN=client"
    written(tmp_path / "new", authority.pem.certificate).rename(trusted)
    with pytest.raises((ssl.SSLError, ConnectionError)):  # noqa: PT012
        async with asyncio.timeout(DEADLINE_S):
            while True:
                await greeted(server, thief)
    assert await greeted(server, friend) == "CN=client"
    keeping.cancel()
