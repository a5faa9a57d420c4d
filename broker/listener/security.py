"""Creates the TLS and SASL settings of one listener from its configuration.

The settings include a TLS context, which is reloaded when the certificate files change, and an
`identify` function for new connections. That function starts SASL authentication if the listener
uses SASL. Otherwise, it derives the client's principal from the client's TLS certificate.
"""

import asyncio
import ssl
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from functools import partial

from broker.listener.authentication import Authentication, Authenticator
from broker.listener.connection import Identify
from broker.listener.dispatch import Client, ConnectionFault
from broker.listener.frames import FrameReader
from klamm.common.clock import Clock
from klamm.common.errors import ApiError
from klamm.config.security import ListenerSecurity, SaslConfig
from klamm.metadata.access import ScramCredential, ScramUser
from klamm.security import certificates
from klamm.security.principals import PrincipalRules, rules_of
from klamm.security.subjects import subject_of


@dataclass(frozen=True, slots=True)
class SecuritySetup:
    context: ssl.SSLContext | None
    """None for plaintext."""
    identify: Identify | None
    """None if clients cannot be identified."""
    renewal: Coroutine[object, object, None] | None
    """Reloads the certificates. Run it for as long as the listener serves."""

    @staticmethod
    async def load(
        security: ListenerSecurity,
        clock: Clock,
        users: Callable[[], Mapping[ScramUser, ScramCredential]],
        cluster_id: str,
    ) -> "SecuritySetup":
        """The settings of a listener.

        Raises:
            StartError: Certificates cannot be used.
        """
        context = None
        identify = None
        renewal = None
        if (config := security.tls) is not None:
            listener_certificates = await asyncio.to_thread(certificates.of, config)
            context = await asyncio.to_thread(listener_certificates.server_context)
            identify = partial(_identify_by_certificate, rules_of(config))
            renewal = listener_certificates.keep_renewing()
        if security.sasl is not None:
            authenticator = Authenticator(security, clock, users, cluster_id)
            identify = partial(_identify_by_sasl, authenticator, security.sasl)
        return SecuritySetup(context, identify, renewal)


def _identify_by_certificate(
    rules: PrincipalRules, client: Client, _: FrameReader, session: ssl.SSLObject | None
) -> None:
    from cryptography import x509

    certificate = None if session is None else session.getpeercert(binary_form=True)
    if certificate is not None:
        subject = subject_of(x509.load_der_x509_certificate(certificate).subject)
        try:
            client.on_authenticated(*rules.principals(subject))
        except ApiError as error:
            raise ConnectionFault("unauthenticated", "-", error.message) from None


def _identify_by_sasl(
    authenticator: Authenticator,
    sasl: SaslConfig,
    client: Client,
    reader: FrameReader,
    _: ssl.SSLObject | None,
) -> None:
    """Begin SASL authentication. Until it is complete, requests must be small."""
    authentication = Authentication(authenticator, sasl)
    authenticated_bytes_max = reader.frame_bytes_max
    reader.set_limits(min(sasl.request_bytes_max, authenticated_bytes_max), is_unauthenticated=True)

    def on_authenticated() -> None:
        reader.set_limits(authenticated_bytes_max, is_unauthenticated=False)
        client.on_authenticated(authentication.principal)

    authentication.on_authenticated = on_authenticated
    client.authentication = authentication
    client.connection.on_closed[authentication] = authentication.close
