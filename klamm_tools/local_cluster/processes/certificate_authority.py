"""A certificate authority that signs the certificates of a local cluster's nodes and clients."""

import datetime
import ipaddress
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple, Self

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

AUTHORITY_DAYS = 3650
CLOCK_SKEW = datetime.timedelta(hours=1)
"""Certificates are backdated by this much, in case another machine's clock is slow."""


class Certificate(NamedTuple):
    """A certificate and its private key, both as PEM."""

    key: bytes
    certificate: bytes


class Authority:
    """A certificate authority. It writes nothing to the disk: see `pem`."""

    def __init__(self, key: "ec.EllipticCurvePrivateKey", certificate: "x509.Certificate") -> None:
        self._key = key
        self._certificate = certificate

    @classmethod
    def new(cls, name: str) -> Self:
        """Create an authority with a new key. Anyone with its certificate in their truststore
        trusts it."""
        from cryptography.hazmat.primitives.asymmetric import ec

        key = ec.generate_private_key(ec.SECP256R1())
        signed = _sign(
            f"CN={name}", key.public_key(), None, key, AUTHORITY_DAYS, (), is_authority=True
        )
        return cls(key, signed)

    @classmethod
    def load(cls, pem: Certificate) -> Self:
        """Load an authority from what `pem` returned."""
        from cryptography import x509
        from cryptography.hazmat.primitives import serialization
        from cryptography.hazmat.primitives.asymmetric import ec

        key = serialization.load_pem_private_key(pem.key, None)
        assert isinstance(key, ec.EllipticCurvePrivateKey), "authorities have elliptic-curve keys"
        return cls(key, x509.load_pem_x509_certificate(pem.certificate))

    @property
    def pem(self) -> Certificate:
        """The authority's certificate and key. Keep the key secret: with it, anybody can issue
        certificates."""
        return _pem(self._key, self._certificate)

    def issue(self, subject: str, hosts: Iterable[str] = (), days: int = 365) -> Certificate:
        """Issue a certificate with a new key.

        Args:
            subject: In the format of RFC 4514: `CN=broker-1,O=Example`.
            hosts: Host names and IP addresses of the server.
            days: Validity; 0: it has just expired.
        """
        from cryptography.hazmat.primitives.asymmetric import ec

        key = ec.generate_private_key(ec.SECP256R1())
        signed = _sign(subject, key.public_key(), self._certificate, self._key, days, tuple(hosts))
        return _pem(key, signed)


def _sign(
    subject: str,
    public_key: "ec.EllipticCurvePublicKey",
    issuer: "x509.Certificate | None",
    issuer_key: "ec.EllipticCurvePrivateKey",
    days: int,
    hosts: tuple[str, ...],
    *,
    is_authority: bool = False,
) -> "x509.Certificate":
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes

    name = x509.Name.from_rfc4514_string(subject)
    now = datetime.datetime.now(datetime.UTC)
    constraints = x509.BasicConstraints(ca=is_authority, path_length=None)
    issuer_key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name if issuer is None else issuer.subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(constraints, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(issuer_key_id, critical=False)
    )
    if is_authority:  # Without it, clients with Python 3.13 and later refuse the authority.
        usage = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        builder = builder.add_extension(usage, critical=True)
    if hosts:
        names = x509.SubjectAlternativeName([_general_name(host) for host in hosts])
        builder = builder.add_extension(names, critical=False)
    return builder.sign(issuer_key, hashes.SHA256())


def _general_name(host: str) -> "x509.GeneralName":
    from cryptography import x509

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _pem(key: "ec.EllipticCurvePrivateKey", certificate: "x509.Certificate") -> Certificate:
    from cryptography.hazmat.primitives import serialization

    encoding = serialization.Encoding.PEM
    private = key.private_bytes(
        encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return Certificate(private, certificate.public_bytes(encoding))
