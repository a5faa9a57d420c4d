"""Loads the certificates and keys that the `ssl.*` configs name.

    keystore, truststore ──▶ load ──▶ Material ──▶ server_context, client_context   asyncio
    (files, or in the configs)                └──▶ klamm/rpc                        gRPC

Files are PEM, PKCS#12 or JKS. Nodes get them through `certificates`, which reloads them.
"""

import math
import ssl
import time
from collections.abc import Sequence
from tempfile import NamedTemporaryFile
from typing import TYPE_CHECKING, Any, NamedTuple

from klamm.common import text_files
from klamm.common.errors import StartError
from klamm.config.security import TlsConfig
from klamm.security import jks
from klamm.telemetry.logs import logger

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

_log = logger(__name__)

NEVER_S = math.inf

FILE_BYTES_MAX = 8 * 1024 * 1024
"""Size limit for a file. All public certificate authorities together take 250 KB."""

_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_CLIENT_AUTH = {
    "none": ssl.CERT_NONE,
    "requested": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
}


class Material(NamedTuple):
    """A private key and certificates, all as PEM."""

    key: bytes
    """The private key, not encrypted; empty if the node has no certificate."""
    certificates: bytes
    """The node's own certificate first, then those of its issuers; empty if it has none."""
    authorities: bytes
    """The trusted certificate authorities. If empty, the operating system's are used."""
    expires_at_s: float
    """The Unix time at which the node's certificate, or one of its issuers, expires."""
    reload_at_s: float
    """The Unix time at which an authority's certificate becomes valid, and may supersede one."""


class ServerContext(ssl.SSLContext):
    """The TLS context of a listener. When files change, new connections use `newest` instead,
    because OpenSSL cannot remove a trusted authority from a context."""

    newest: "ServerContext | None" = None

    # Any: as in the standard library.
    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return super(ServerContext, self.newest or self).wrap_bio(*args, **kwargs)


def load(config: TlsConfig) -> Material:
    """Load everything that the config names. It reads files, so a node must not call it on the
    event loop.

    Raises:
        StartError: Something is missing or is not a certificate or key, or the key does not belong
            to the certificate. The message names the config key.
    """
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    key = b""
    chain: list[x509.Certificate] = []
    if config.has_identity:
        try:
            key, pem = _identity(config)
            chain = x509.load_pem_x509_certificates(pem)
            _check_key(config, key, chain[0])
            if config.is_for_grpc:
                _check_grpc_can_sign(config, chain[0])
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            what = "a private key and its certificates"
            raise _unusable(config, "keystore", what, error) from error
    now_s = time.time()
    try:
        pem = _authorities(config)
        authorities = x509.load_pem_x509_certificates(pem) if pem else []
        trusted = _without_superseded(authorities, now_s)
    except (ValueError, UnsupportedAlgorithm) as error:
        raise _unusable(config, "truststore", "certificates", error) from error
    later_s = (at_s for at_s in map(_begins_at_s, authorities) if at_s > now_s)
    return Material(
        key=key,
        certificates=_as_pem(chain),
        authorities=_as_pem(trusted),
        expires_at_s=_expires_at_s(chain, authorities),
        reload_at_s=min(later_s, default=NEVER_S),
    )


def needs_intermediates(material: Material) -> bool:
    """Whether a server with the same truststore needs more than the first certificate."""
    from cryptography import x509

    if not material.certificates:
        return False
    own, *issuers = x509.load_pem_x509_certificates(material.certificates)
    return any(
        issuer.subject == own.issuer != issuer.issuer
        and _as_pem([issuer]) not in material.authorities
        for issuer in issuers
    )


def server_context(config: TlsConfig, material: Material) -> ServerContext:
    """Create the context for a listener.

    Raises:
        StartError.
    """
    context = ServerContext(ssl.PROTOCOL_TLS_SERVER)
    _set_versions(context, config)
    _use(context, config, material)
    context.verify_mode = _CLIENT_AUTH[config.client_auth]
    if context.verify_mode != ssl.CERT_NONE and not material.authorities:
        context.load_default_certs(ssl.Purpose.CLIENT_AUTH)
    return context


def client_context(config: TlsConfig, material: Material) -> ssl.SSLContext:
    """Create the context for connections to another node.

    Raises:
        StartError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _set_versions(context, config)
    context.check_hostname = config.checks_hosts
    _use(context, config, material)
    if not material.authorities:
        context.load_default_certs()
    return context


def _use(context: ssl.SSLContext, config: TlsConfig, material: Material) -> None:
    """Load the key, its certificates and the authorities into the context.

    Raises:
        StartError.
    """
    try:
        if material.key:
            # OpenSSL only loads them from a file. No other user can read this one.
            with NamedTemporaryFile(prefix="klamm-tls-") as file:
                file.write(material.key + b"\n" + material.certificates)
                file.flush()
                _load_chain(context, config, file.name)
        if material.authorities:
            context.load_verify_locations(cadata=material.authorities.decode("ascii"))
            # As in Java and gRPC, an intermediate authority can be trusted without its root.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    except (ssl.SSLError, ValueError) as error:
        raise _unusable(config, "keystore", "the key and the certificates", error) from error
    except OSError as error:
        raise StartError(
            f"The private key of {config.listener} needs a temporary file, which cannot be "
            f"written: {error.strerror}. Set TMPDIR to a writable directory."
        ) from error


def _load_chain(context: ssl.SSLContext, config: TlsConfig, path: str) -> None:
    """Load a file with a private key and its certificates into the context.

    Raises:
        SSLError.
    """
    try:
        context.load_cert_chain(path)
    except ssl.SSLError as error:
        # Like Java, present a certificate that was signed with SHA-1, and let clients decide
        # whether to accept it. But the security level also applies to the certificates that a node
        # verifies.
        verifies = context.protocol == ssl.PROTOCOL_TLS_CLIENT or config.client_auth != "none"
        if error.reason != "CA_MD_TOO_WEAK" or verifies:
            raise
        _log.warning(
            "the certificate has a weak signature, which some clients reject: sign it with SHA-256",
            listener=config.listener,
        )
        ciphers = (cipher["name"] for cipher in context.get_ciphers())
        context.set_ciphers(":".join((*ciphers, "@SECLEVEL=0")))
        context.load_cert_chain(path)


def _check_key(config: TlsConfig, key: bytes, certificate: "x509.Certificate") -> None:
    """gRPC would notice a wrong key only in each handshake.

    Raises:
        StartError.
    """
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    # The key was validated when its file was read, which is slow for RSA.
    private_key = load_pem_private_key(key, None, unsafe_skip_rsa_key_validation=True)
    if private_key.public_key() != certificate.public_key():
        raise StartError(
            f"ssl.keystore of {config.listener}: the private key in "
            f"{config.keystore_location or 'the configuration'} does not belong to the first "
            f"certificate, {certificate.subject.rfc4514_string()}."
        )


def _check_grpc_can_sign(config: TlsConfig, certificate: "x509.Certificate") -> None:
    """With other keys, gRPC starts, but fails each handshake (grpc/grpc#24252).

    Raises:
        StartError.
    """
    from cryptography.hazmat.primitives.asymmetric import ec, rsa

    key = certificate.public_key()
    kind = type(key).__name__.removesuffix("PublicKey")
    if isinstance(key, ec.EllipticCurvePublicKey):
        kind = key.curve.name
    if not isinstance(key, rsa.RSAPublicKey) and kind not in ("secp256r1", "secp384r1"):
        raise StartError(
            f"ssl.keystore of {config.listener}: gRPC cannot use the {kind} key in "
            f"{config.keystore_location or 'the configuration'}. Create a certificate with an RSA, "
            "P-256 or P-384 key."
        )


def _without_superseded(
    authorities: Sequence["x509.Certificate"], now_s: float
) -> list["x509.Certificate"]:
    """Among certificates with the same subject and key, keep the one that is already valid and
    expires last. gRPC tries only the first of them, even if it has expired."""

    def rank(certificate: "x509.Certificate") -> tuple[bool, float]:
        return _begins_at_s(certificate) <= now_s, _ends_at_s(certificate)

    kept: list[x509.Certificate] = []
    by_subject: dict[bytes, list[x509.Certificate]] = {}
    for authority in sorted(authorities, key=rank, reverse=True):
        same_subject = by_subject.setdefault(authority.subject.public_bytes(), [])
        if not any(other.public_key() == authority.public_key() for other in same_subject):
            same_subject.append(authority)
            kept.append(authority)
    return kept


def _expires_at_s(
    chain: Sequence["x509.Certificate"], authorities: Sequence["x509.Certificate"]
) -> float:
    """The earliest expiry among the first certificate of `chain` and its issuers up to a trusted
    one."""
    expires_at_s = NEVER_S
    for certificate in chain:
        expires_at_s = min(expires_at_s, _ends_at_s(certificate))
        issuers = [
            authority for authority in authorities if authority.subject == certificate.issuer
        ]
        if issuers:
            return min(expires_at_s, max(map(_ends_at_s, issuers)))
    return expires_at_s


def _begins_at_s(certificate: "x509.Certificate") -> float:
    return certificate.not_valid_before_utc.timestamp()


def _ends_at_s(certificate: "x509.Certificate") -> float:
    return certificate.not_valid_after_utc.timestamp()


def _identity(config: TlsConfig) -> tuple[bytes, bytes]:
    """The private key, and PEM with its certificates."""
    from cryptography.hazmat.primitives import serialization

    if config.keystore_key:
        pem = f"{config.keystore_key}\n{config.keystore_certificates}".encode()
    else:
        pem = _read(config, "keystore", config.keystore_location)
    if not _is_pem(pem):
        return _from_store(config, pem)
    password = config.key_password.encode() or None
    return _key_pem(serialization.load_pem_private_key(pem, password)), pem


def _authorities(config: TlsConfig) -> bytes:
    """PEM with the trusted certificates; empty if there is no truststore."""
    if config.truststore_certificates:
        return config.truststore_certificates.encode()
    if not config.truststore_location:
        return b""
    data = _read(config, "truststore", config.truststore_location)
    if not _is_pem(data):
        data = _store(config, "truststore", config.truststore_password, data)[1]
    if not data:
        raise ValueError("it has no certificate")
    return data


def _from_store(config: TlsConfig, data: bytes) -> tuple[bytes, bytes]:
    key, certificates = _store(config, "keystore", config.keystore_password, data)
    if not key:
        raise ValueError("it has no private key")
    return key, certificates


def _store(config: TlsConfig, store: str, password: str, data: bytes) -> tuple[bytes, bytes]:
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

    if data.startswith(jks.MAGIC):
        key_password = config.key_password or password if store == "keystore" else None
        return _jks(data, password, key_password)
    found = pkcs12.load_pkcs12(data, password.encode() or None)
    own = [found.cert] if found.cert is not None else []
    chain = [
        additional_cert.certificate.public_bytes(Encoding.PEM)
        for additional_cert in (*own, *found.additional_certs)
    ]
    return b"" if found.key is None else _key_pem(found.key), b"".join(chain)


def _jks(data: bytes, password: str, key_password: str | None) -> tuple[bytes, bytes]:
    """The first private key and its chain; without `key_password`, the trusted certificates."""
    from cryptography.hazmat.primitives.serialization import load_der_private_key

    entries = jks.read(data, password)
    if key_password is None:
        key = b""
        chain = [entry.chain[0] for entry in entries if entry.chain]
        if not chain:
            raise ValueError("it has no certificate")
    elif (own := next((entry for entry in entries if entry.protected_key), None)) is not None:
        key = _key_pem(load_der_private_key(jks.private_key(own, key_password), None))
        chain = list(own.chain)
    else:
        key = b""
        chain = []
    return key, "".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode()


def _key_pem(key: "PrivateKeyTypes") -> bytes:
    from cryptography.hazmat.primitives import serialization

    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _as_pem(certificates: Sequence["x509.Certificate"]) -> bytes:
    from cryptography.hazmat.primitives.serialization import Encoding

    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)


def _is_pem(data: bytes) -> bool:
    return b"-----BEGIN " in data


def _read(config: TlsConfig, store: str, name: str) -> bytes:
    """The content of a store: PEM in ASCII, however it was saved, or else the bytes as they are."""
    try:
        data = text_files.read_bytes(name, FILE_BYTES_MAX)
    except OSError as error:
        where = f"ssl.{store}.location={name} of {config.listener}"
        raise StartError(f"{where}: {error.strerror}.") from error
    # PEM is ASCII, but the comments around it need not be.
    pem = text_files.decode(data).encode("ascii", errors="ignore")
    return pem if _is_pem(pem) else data


def _set_versions(context: ssl.SSLContext, config: TlsConfig) -> None:
    versions = [_VERSIONS[version] for version in config.versions] or list(_VERSIONS.values())
    context.minimum_version = min(versions)
    context.maximum_version = max(versions)
    if config.ciphers:
        try:
            context.set_ciphers(":".join(config.ciphers))
        except ssl.SSLError:
            ciphers = ",".join(config.ciphers)
            raise StartError(
                f"ssl.cipher.suites={ciphers} of {config.listener}: OpenSSL supports none of them."
            ) from None


def _unusable(config: TlsConfig, store: str, what: str, error: Exception) -> StartError:
    where = getattr(config, f"{store}_location") or "the configuration"
    if getattr(error, "reason", None) in ("CA_MD_TOO_WEAK", "EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL"):
        return StartError(
            f"ssl.{store} of {config.listener}: OpenSSL considers the certificate in {where} too "
            "weak. Create one with a 2048-bit RSA key or an EC key, and sign it with SHA-256."
        )
    if store == "keystore" and config.keystore_key and _lacks_pem_on_one_line(config.keystore_key):
        return StartError(
            f"ssl.keystore.key of {config.listener} is on one line, which needs cryptography 45 or "
            "later: upgrade that package, or end each line of the key with \\n."
        )
    return StartError(
        f"ssl.{store} of {config.listener}: {what} cannot be read from {where}: {error}. Is the "
        "password correct?"
    )


def _lacks_pem_on_one_line(pem: str) -> bool:
    import cryptography

    return "\n" not in pem.strip() and int(cryptography.__version__.partition(".")[0]) < 45
