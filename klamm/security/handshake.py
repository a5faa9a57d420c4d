"""Finds out why a TLS connection to a gRPC server fails.

A gRPC server that rejects a client's certificate closes the connection without a reason, so the
client cannot tell it from a server that is down. This module therefore opens its own connection,
which reveals the TLS error.
"""

import asyncio
import datetime
import ssl

from klamm.common.errors import StartError
from klamm.config.listeners import parse_address
from klamm.config.security import TlsConfig
from klamm.security.subjects import subject_of
from klamm.security.tls import Material, client_context

TIMEOUT_S = 1.0
"""Seconds for the whole attempt. If a server takes longer, TLS is not the problem."""

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
"""Begins every HTTP/2 connection. The server responds with its settings (RFC 9113, section 3.4)."""


async def explain(address: str, config: TlsConfig | None, material: Material | None) -> str:
    """Why calls to a gRPC server fail; empty if TLS is not the reason.

    Args:
        address: host:port.
        config: The TLS settings that the caller uses; None: plain text.
        material: The certificates and keys of `config`.
    """
    try:
        async with asyncio.timeout(TIMEOUT_S):
            if config is None or material is None:
                return await _explain_plain_text(address)
            return await _explain_tls(address, config, material)
    except (OSError, TimeoutError, StartError):
        return ""


async def _explain_plain_text(address: str) -> str:
    if await _responds(address, None):
        return ""
    unverified_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified_context.check_hostname = False
    unverified_context.verify_mode = ssl.CERT_NONE
    try:
        await _responds(address, unverified_context)
    except ssl.SSLError:
        return ""
    return (
        f"{address} requires TLS, but the client used plaintext: set --command-config FILE for "
        "commands, or CONTROLLER:SSL in listener.security.protocol.map for nodes"
    )


async def _explain_tls(address: str, config: TlsConfig, material: Material) -> str:
    context = client_context(config, material)
    context.check_hostname = True  # As gRPC does.
    context.set_alpn_protocols(["h2"])
    try:
        # Tried twice, because a server that is shutting down behaves the same.
        if await _responds(address, context) or await _responds(address, context):
            return ""
    except ssl.SSLCertVerificationError as error:
        why = error.verify_message.removesuffix(".")
        return f"the certificate of {address} is not trusted: {why}"
    except ssl.SSLError as error:
        if error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return f"{address} uses plaintext, but the client used TLS"
        return f"the TLS handshake with {address} failed: {error.reason}"
    return f"{address} does not accept {_rejection_reason(material)}"


def _rejection_reason(material: Material) -> str:
    """The server's most likely objection to the client's certificate."""
    from cryptography import x509

    if not material.certificates:
        return "clients without a certificate: set ssl.keystore.location"
    own = x509.load_pem_x509_certificates(material.certificates)[0]
    name = subject_of(own.subject).name
    until = own.not_valid_after_utc
    if until < datetime.datetime.now(datetime.UTC):
        return f"the certificate of {name}: it expired at {until:%Y-%m-%d %H:%M} UTC"
    return f"the certificate of {name}: it must be signed by an authority that the server trusts"


async def _responds(address: str, context: ssl.SSLContext | None) -> bool:
    """Whether an HTTP/2 server responds.

    Raises:
        OSError, and its subclass ssl.SSLError.
    """
    host, port = parse_address(address)
    name = None if context is None else host
    reader, writer = await asyncio.open_connection(host, port, ssl=context, server_hostname=name)
    try:
        writer.write(_PREFACE)
        return bool(await reader.read(1))
    except ConnectionError:
        return False
    finally:
        writer.close()
