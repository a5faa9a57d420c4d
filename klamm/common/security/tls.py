"""Loads the certificates and keys that the `ssl.*` configs name.

    keystore, truststore ──▶ load ──▶ Material ──▶ server_context, client_context   asyncio
    (files, or in the configs)                └──▶ klamm/common/rpc                        gRPC

Files are PEM or PKCS#12. They are reloaded when they change: new connections use the new
certificate, existing ones are not affected. If a changed file cannot be used, an error is logged,
and the last certificate stays in use.
"""

import asyncio
import ssl
from collections.abc import Callable
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import TYPE_CHECKING, Any, NamedTuple

from klamm.common.config.security import TlsConfig
from klamm.common.errors import StartError
from klamm.common.security import jks
from klamm.common.telemetry.logs import logger

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

_log = logger(__name__)

CHECK_INTERVAL_S = 2.0
"""Seconds between two checks whether files have changed."""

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
    """Certificate authorities that are trusted; empty: those of the operating system."""


class ServerContext(ssl.SSLContext):
    """The TLS context of a listener. When files change, new connections use `newest` instead,
    because OpenSSL cannot remove a trusted authority from a context."""

    newest: "ServerContext | None" = None

    # Any: as in the standard library.
    def wrap_bio(self, *given: Any, **named: Any) -> ssl.SSLObject:
        return super(ServerContext, self.newest or self).wrap_bio(*given, **named)


def load(config: TlsConfig) -> Material:
    """Load everything that the config names. It reads files, so a node must not call it on the
    event loop.

    Raises:
        StartError: Something is missing or is not a certificate or key. The message names the
            config key.
    """
    key, certificates = b"", b""
    if config.has_identity:
        key, certificates = _identity(config)
    return Material(key, certificates, _authorities(config))


def server_context(
    config: TlsConfig, material: Material, kind: type[ServerContext] = ServerContext
) -> ServerContext:
    """Create the context for a listener, as an instance of `kind`. Raises: StartError."""
    context = kind(ssl.PROTOCOL_TLS_SERVER)
    _set_versions(context, config)
    _use(context, config, material)
    context.verify_mode = _CLIENT_AUTH[config.client_auth]
    if context.verify_mode != ssl.CERT_NONE and not material.authorities:
        context.load_default_certs(ssl.Purpose.CLIENT_AUTH)
    return context


def client_context(config: TlsConfig, material: Material) -> ssl.SSLContext:
    """Create the context for connections to another node. Raises: StartError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _set_versions(context, config)
    context.check_hostname = config.checks_hosts
    _use(context, config, material)
    if not material.authorities:
        context.load_default_certs()
    return context


def _use(context: ssl.SSLContext, config: TlsConfig, material: Material) -> None:
    """Raises: StartError."""
    try:
        if material.key:
            # OpenSSL only loads them from a file. No other user can read this one.
            with NamedTemporaryFile(prefix="klamm-tls-") as file:
                file.write(material.key + b"\n" + material.certificates)
                file.flush()
                _load_chain(context, config, file.name)
        if material.authorities:
            context.load_verify_locations(cadata=material.authorities.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise _unusable(config, "keystore", "the key and the certificates", error) from error
    except OSError as error:
        raise StartError(
            f"The private key of {config.listener} needs a temporary file, which cannot be "
            f"written: {error.strerror}. Set TMPDIR to a writable directory."
        ) from error


def _load_chain(context: ssl.SSLContext, config: TlsConfig, path: str) -> None:
    """Raises: SSLError."""
    try:
        context.load_cert_chain(path)
    except ssl.SSLError as error:
        # Like Java, show a certificate that was signed with SHA-1: clients decide whether they
        # accept it. But the security level also applies to the certificates that a node verifies.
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


async def keep(context: ServerContext, config: TlsConfig) -> None:
    """Reload the listener's files whenever they change, until cancelled."""

    def take(material: Material) -> None:
        context.newest = server_context(config, material, type(context))

    await renew(config, take)
    await asyncio.get_running_loop().create_future()  # Without files there is nothing to reload.


def files(config: TlsConfig) -> tuple[Path, ...]:
    """The files to check for changes."""
    named = (config.keystore_location, config.truststore_location)
    return tuple(Path(name) for name in named if name)


async def renew(config: TlsConfig, take: Callable[[Material], None]) -> None:
    """Check the files periodically, and call `take` with their contents when they have changed.
    Returns at once if no files are configured; otherwise it runs until cancelled."""
    seen = await asyncio.to_thread(_stamps, config)
    while files(config):
        await asyncio.sleep(CHECK_INTERVAL_S)
        now = await asyncio.to_thread(_stamps, config)
        if now == seen:
            continue
        seen = now
        try:
            take(await asyncio.to_thread(load, config))
        except StartError as error:
            _log.error(
                "failed to load the new certificate; keeping the old one",
                listener=config.listener,
                reason=str(error),
            )
        else:
            _log.info("certificates renewed", listener=config.listener)


def _stamps(config: TlsConfig) -> list[tuple[int, int, int] | None]:
    stamps: list[tuple[int, int, int] | None] = []
    for file in files(config):
        try:
            found = file.stat()
            stamps.append((found.st_ino, found.st_mtime_ns, found.st_size))
        except OSError:
            stamps.append(None)
    return stamps


def _identity(config: TlsConfig) -> tuple[bytes, bytes]:
    from cryptography.hazmat.primitives import serialization

    try:
        if config.keystore_key:
            pem = f"{config.keystore_key}\n{config.keystore_certificates}".encode()
        else:
            pem = _read(config, "keystore", config.keystore_location)
        if not _is_pem(pem):
            return _from_store(config, pem)
        password = config.key_password.encode() or None
        key = serialization.load_pem_private_key(pem, password)
        return _key_pem(key), _certificates_pem(pem)
    except (ValueError, TypeError) as error:
        raise _unusable(config, "keystore", "a private key and its certificates", error) from error


def _authorities(config: TlsConfig) -> bytes:
    try:
        if config.truststore_certificates:
            return _certificates_pem(config.truststore_certificates.encode())
        if not config.truststore_location:
            return b""
        data = _read(config, "truststore", config.truststore_location)
        if _is_pem(data):
            return _certificates_pem(data)
        return _store(config, "truststore", config.truststore_password, data)[1]
    except ValueError as error:
        raise _unusable(config, "truststore", "certificates", error) from error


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
        key, chain = b"", [entry.chain[0] for entry in entries if entry.chain]
        if not chain:
            raise ValueError("it has no certificate")
    elif (own := next((entry for entry in entries if entry.protected_key), None)) is not None:
        key = _key_pem(load_der_private_key(jks.private_key(own, key_password), None))
        chain = list(own.chain)
    else:
        key, chain = b"", []
    return key, "".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode()


def _key_pem(key: "PrivateKeyTypes") -> bytes:
    from cryptography.hazmat.primitives import serialization

    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _certificates_pem(pem: bytes) -> bytes:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    return b"".join(
        certificate.public_bytes(Encoding.PEM)
        for certificate in x509.load_pem_x509_certificates(pem)
    )


def _is_pem(data: bytes) -> bool:
    return b"-----BEGIN " in data


def _read(config: TlsConfig, store: str, name: str) -> bytes:
    try:
        with Path(name).open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        where = f"ssl.{store}.location={name} of {config.listener}"
        raise StartError(f"{where}: {error.strerror}.") from error
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"it is larger than {FILE_BYTES_MAX} bytes")
    return data


def _set_versions(context: ssl.SSLContext, config: TlsConfig) -> None:
    versions = [_VERSIONS[version] for version in config.versions] or list(_VERSIONS.values())
    context.minimum_version, context.maximum_version = min(versions), max(versions)
    if config.ciphers:
        try:
            context.set_ciphers(":".join(config.ciphers))
        except ssl.SSLError:
            named = ",".join(config.ciphers)
            raise StartError(
                f"ssl.cipher.suites={named} of {config.listener}: OpenSSL supports none of them."
            ) from None


def _unusable(config: TlsConfig, store: str, what: str, error: Exception) -> StartError:
    where = getattr(config, f"{store}_location") or "the configuration"
    if getattr(error, "reason", None) in ("CA_MD_TOO_WEAK", "EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL"):
        return StartError(
            f"ssl.{store} of {config.listener}: OpenSSL considers the certificate in {where} too "
            "weak. Create one with a 2048-bit RSA key or an EC key, and sign it with SHA-256."
        )
    return StartError(
        f"ssl.{store} of {config.listener}: {what} cannot be read from {where}: {error}. Is the "
        "password correct?"
    )
