"""Issues chains of certificates, and writes them as a node's files."""

import datetime
import ipaddress
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from klamm.config.broker import BrokerConfig
from klamm.config.security import TlsConfig

HOST = "127.0.0.1"
PEM = serialization.Encoding.PEM


class Issued(NamedTuple):
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate


def issue(
    name: str,
    issuer: Issued | None = None,
    *,
    days: tuple[int, int] = (-1, 100),
    key: ec.EllipticCurvePrivateKey | None = None,
) -> Issued:
    """A certificate that is valid between these `days` from now. All but "node" are authorities."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    signer = key if issuer is None else issuer.key
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    begins, ends = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(day) for day in days)
    builder = x509.CertificateBuilder(
        subject if issuer is None else issuer.certificate.subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        begins,
        ends,
    )
    for extension in (
        x509.BasicConstraints(ca=name != "node", path_length=None),
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
        x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(HOST))]),
    ):
        builder = builder.add_extension(extension, critical=False)
    return Issued(key, builder.sign(signer, hashes.SHA256()))


ROOT = issue("root")
INTERMEDIATE = issue("intermediate", ROOT, days=(-1, 50))


def write(directory: Path, chain: list[Issued], trusted: list[Issued]) -> TlsConfig:
    """Write the files of a node, which requires certificates of its clients."""
    directory.mkdir(exist_ok=True)
    key = chain[0].key.private_bytes(
        PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    for name, start, content in (("own", key, chain), ("trusted", b"", trusted)):
        pem = b"".join(issued.certificate.public_bytes(PEM) for issued in content)
        (directory / "new").write_bytes(start + pem)
        (directory / "new").rename(directory / name)
    config = BrokerConfig.for_tests(
        listener_security_protocol_map="CONTROLLER:SSL,PLAINTEXT:PLAINTEXT",
        ssl_client_auth="required",
        ssl_keystore_location=str(directory / "own"),
        ssl_truststore_location=str(directory / "trusted"),
    ).controller_tls
    assert config is not None
    return config
