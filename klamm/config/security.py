"""Converts the TLS, SASL and authorization settings to typed values for each listener.

ssl.* and sasl.* keys, for the listener or for all ──▶ ListenerSecurity ──▶ klamm/security
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from klamm.config import jaas
from klamm.config.listeners import Listener
from klamm.config.node import protocol_map, setting_error
from klamm.config.security_keys import MECHANISMS, TLS_VERSIONS
from klamm.config.settings import Problems, Setting, Settings

ANONYMOUS = "User:ANONYMOUS"
"""The principal of clients that have not authenticated."""

USER_PREFIX = "user_"
"""The prefix of options that define users for PLAIN."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """The ssl.* keys for a listener, or for connections to such a listener."""

    listener: str
    """The listener's name, for error messages."""
    keystore_location: str
    keystore_password: str
    key_password: str
    keystore_key: str
    """As PEM, in place of a file."""
    keystore_certificates: str
    """As PEM, for `keystore_key`."""
    truststore_location: str
    truststore_password: str
    truststore_certificates: str
    """As PEM, in place of a file."""
    client_auth: str
    """none, requested or required."""
    versions: tuple[str, ...]
    ciphers: tuple[str, ...]
    """Empty for the defaults of OpenSSL."""
    checks_hosts: bool
    principal_rules: str
    super_users: frozenset[str]
    """Certificates with these subjects need not match any of the `principal_rules`."""
    is_for_grpc: bool = False
    """gRPC has a TLS library of its own, which can use fewer types of keys."""

    @property
    def has_identity(self) -> bool:
        """Whether there is a certificate."""
        return bool(self.keystore_location or self.keystore_key)


@dataclass(frozen=True, slots=True, kw_only=True)
class OauthConfig:
    """How tokens are verified."""

    jwks_url: str
    audiences: tuple[str, ...]
    issuer: str
    skew_s: int
    user_claim: str
    refresh_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SaslConfig:
    """How clients of a listener authenticate."""

    mechanisms: tuple[str, ...]
    """Never empty."""
    plain_users: Mapping[str, str]
    """The password of each user."""
    max_reauth_ms: Mapping[str, int]
    """For each mechanism, the time in ms until clients must authenticate again; 0 stands for
    never."""
    request_bytes_max: int
    """The maximum size of a request before the client has authenticated."""
    failure_delay_ms: int
    oauth: OauthConfig | None
    """None unless OAUTHBEARER is enabled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSecurity:
    """A listener's security. None means plaintext, or no authentication."""

    tls: TlsConfig | None = None
    sasl: SaslConfig | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    """The credentials with which a client authenticates to a broker."""

    mechanism: str
    user: str
    password: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkSecurity:
    """How a client connects to a broker."""

    tls: TlsConfig | None = None
    """None for plaintext."""
    login: Login | None = None

    @property
    def protocol(self) -> str:
        """Kafka's `security.protocol`."""
        return f"{'SASL_' if self.login else ''}{'SSL' if self.tls else 'PLAINTEXT'}"


PLAIN_TEXT = LinkSecurity()


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorizerConfig:
    """How requests are authorized. ACLs decide, except for super users."""

    super_users: frozenset[str]
    """As principals: `User:alice`."""
    allows_without_acls: bool
    """Whether everybody may use resources that have no ACLs."""


def listener_security(
    settings: Settings, listener: Listener, problems: Problems
) -> ListenerSecurity:
    """The security settings of a listener."""
    protocol = listener.security_protocol
    tls = tls_config(settings, listener.name) if protocol.endswith("SSL") else None
    if tls is not None and _ignores_client_auth(settings, listener.name, protocol):
        tls = replace(tls, client_auth="none")
    if tls is not None and not tls.has_identity:
        problems.add(
            f"{listener.name} is {protocol}: ssl.keystore.location must be set to a file with "
            "this node's private key and certificates."
        )
    sasl = _sasl(settings, listener, problems) if protocol.startswith("SASL") else None
    return ListenerSecurity(tls=tls, sasl=sasl)


def _ignores_client_auth(settings: Settings, listener: str, protocol: str) -> bool:
    """Whether the broker-wide ssl.client.auth asks for certificates, but does not apply to this
    listener. As in Kafka, a SASL_SSL listener honors only its own key (KIP-684)."""
    setting = settings.of_listener(listener, "ssl.client.auth")
    is_broker_wide = setting is settings["ssl.client.auth"]
    return protocol == "SASL_SSL" and is_broker_wide and setting.value != "none"


def tls_config(settings: Settings, listener: str) -> TlsConfig:
    """The ssl.* keys for a listener."""

    def text(key: str) -> str:
        value = settings.of_listener(listener, f"ssl.{key}").value
        return value if isinstance(value, str) else ""

    def members(key: str) -> tuple[str, ...]:
        value = settings.of_listener(listener, f"ssl.{key}").value
        return value if isinstance(value, tuple) else ()

    return TlsConfig(
        listener=listener,
        keystore_location=text("keystore.location"),
        keystore_password=text("keystore.password"),
        key_password=text("key.password"),
        keystore_key=text("keystore.key"),
        keystore_certificates=text("keystore.certificate.chain"),
        truststore_location=text("truststore.location"),
        truststore_password=text("truststore.password"),
        truststore_certificates=text("truststore.certificates"),
        client_auth=text("client.auth") or "none",
        versions=members("enabled.protocols"),
        ciphers=members("cipher.suites"),
        checks_hosts=text("endpoint.identification.algorithm").lower() == "https",
        principal_rules=text("principal.mapping.rules"),
        super_users=super_users(settings.text("super.users")),
    )


def controller_tls(
    settings: Settings, problems: Problems, *, is_server: bool = False
) -> TlsConfig | None:
    """Return the TLS settings for gRPC between nodes, or None for plaintext.

    Clients authenticate with a certificate, because these ports do not support SASL.

    Args:
        settings: The node's settings.
        problems: Gets all problems that are found.
        is_server: Whether the node is a controller.
    """
    name = _controller_listener(settings)
    protocols = protocol_map(settings, problems)
    protocol = protocols.get(name, "PLAINTEXT")
    if protocol.startswith("SASL"):
        key = settings["listener.security.protocol.map"]
        sentence = (
            f"{name} is a controller listener, and controllers support PLAINTEXT and SSL but not "
            f"SASL. On all nodes, map it as {name}:SSL with ssl.client.auth=required, so that "
            f"nodes authenticate with certificates, or as {name}:PLAINTEXT on a trusted network. "
            "The brokers' listeners can keep SASL"
        )
        problems.add(setting_error(key, sentence))
    if not protocol.endswith("SSL"):
        return None
    config = tls_config(settings, name)
    _check_grpc(settings, config, problems, is_server=is_server)
    return config


def _controller_listener(settings: Settings) -> str:
    """The name of the controllers' listener."""
    return (settings.members("controller.listener.names") or ("CONTROLLER",))[0].upper()


def _check_grpc(
    settings: Settings, config: TlsConfig, problems: Problems, *, is_server: bool
) -> None:
    """Refuse settings that grpcio does not support."""
    name = config.listener
    restrictions = {
        "ssl.endpoint.identification.algorithm": (not config.checks_hosts, "https"),
        "ssl.enabled.protocols": (set(config.versions) != set(TLS_VERSIONS), "TLSv1.2,TLSv1.3"),
        "ssl.cipher.suites": (bool(config.ciphers), ""),
        "ssl.client.auth": (is_server and config.client_auth == "requested", "required or none"),
    }
    for key, (is_wrong, allowed) in restrictions.items():
        if is_wrong:
            sentence = (
                "controllers use gRPC, which does not support this: set "
                f"listener.name.{name.lower()}.{key}={allowed}"
            )
            problems.add(setting_error(settings.of_listener(name, key), sentence))
    if is_server and not config.has_identity:
        problems.add(
            f"{name} is SSL: ssl.keystore.location must be set to a file with this node's private "
            "key and certificates."
        )
    truststore = config.truststore_location or config.truststore_certificates
    if is_server and config.client_auth == "required" and not truststore:
        problems.add(
            f"{name} requires client certificates: ssl.truststore.location must be set to a file "
            "with the authorities that sign them."
        )


def authorizer(settings: Settings) -> AuthorizerConfig | None:
    """Return the authorizer's settings, or None if everyone may do everything."""
    if not settings.text("authorizer.class.name"):
        return None
    return AuthorizerConfig(
        super_users=super_users(settings.text("super.users")),
        allows_without_acls=settings.flag("allow.everyone.if.no.acl.found"),
    )


def http_tls(settings: Settings, problems: Problems) -> TlsConfig | None:
    """Return the TLS settings for /metrics, /livez and /readyz, or None for plaintext."""
    if not settings.flag("klamm.http.tls"):
        return None
    config = tls_config(settings, "HTTP")
    if not config.has_identity:
        problems.add("klamm.http.tls is set: ssl.keystore.location is required.")
    return config


def are_nodes_anonymous(authorizer: AuthorizerConfig, tls: TlsConfig | None) -> bool:
    """Whether nodes are ANONYMOUS to the controllers, and ANONYMOUS is not a super user."""
    is_authenticated = tls is not None and tls.client_auth == "required"
    return not is_authenticated and ANONYMOUS not in authorizer.super_users


def check_nodes_authenticate(
    authorizer: AuthorizerConfig | None, tls: TlsConfig | None, problems: Problems
) -> None:
    """Check that nodes authenticate to the controllers. An authorizer requires that, unless it
    allows everyone."""
    if authorizer and are_nodes_anonymous(authorizer, tls) and not authorizer.allows_without_acls:
        problems.add(
            "authorizer.class.name: nodes must authenticate to controllers. Set the protocol of "
            "the controller listener to SSL, and ssl.client.auth=required; or give full access to "
            f"anyone who can reach it: super.users={ANONYMOUS}."
        )


def requires_login(settings: Settings) -> bool:
    """Whether one of the node's listeners asks for a password, a token or a certificate."""
    protocols = protocol_map(settings, Problems())
    for text in settings.members("listeners"):
        name = text.partition("://")[0].upper()
        protocol = protocols.get(name, name)
        client_auth = settings.of_listener(name, "ssl.client.auth").value
        if protocol.startswith("SASL_") or (protocol, client_auth) == ("SSL", "required"):
            return True
    return False


def warnings(settings: Settings) -> Iterator[str]:
    """Yield warnings about settings that are accepted, but protect less than their author may
    think."""
    names = [text.partition("://")[0] for text in settings.members("listeners")]
    protocols = protocol_map(settings, Problems())
    for name in map(str.upper, names):
        if _ignores_client_auth(settings, name, protocols.get(name, name)):
            value = settings.text("ssl.client.auth")
            yield (
                f"ssl.client.auth={value} does not apply to the SASL_SSL listener {name}, so its "
                f"clients need no certificate: set listener.name.{name.lower()}.ssl.client.auth "
                f"to {value} to change that, or to none to silence this warning"
            )
    names += (
        *settings.members("controller.listener.names"),
        _controller_listener(settings),
        "http",
    )
    prefixes = tuple(f"{name.lower()}." for name in names)
    for key, setting in settings.by_listener.items():
        if not key.startswith(prefixes):
            yield f"{setting.key.name} has no effect, because this node has no such listener"
    for setting in (*settings.by_key.values(), *settings.by_listener.values()):
        name = setting.key.name
        text = setting.text or ""
        if name.endswith("jwks.endpoint.url") and text.startswith("http://"):
            yield f"{name} does not use https: anyone who can modify that traffic can forge tokens"
        if name.endswith("plain.sasl.jaas.config") and '="bitnami"' in text:
            yield (
                f"{name} has Bitnami's default password, which everybody knows: set "
                "KAFKA_CLIENT_PASSWORDS and KAFKA_INTER_BROKER_PASSWORD"
            )


def super_users(text: str) -> frozenset[str]:
    """Parse super.users. Semicolons separate the users, since the subjects of certificates have
    commas."""
    return frozenset(part.strip() for part in text.split(";") if part.strip())


def login(settings: Settings, listener: Listener, problems: Problems) -> Login | None:
    """How this broker authenticates to others on their listener; None if it does not use SASL."""
    if not listener.security_protocol.startswith("SASL"):
        return None
    mechanism = settings.text("sasl.mechanism.inter.broker.protocol")
    setting = settings.of_listener(listener.name, "sasl.jaas.config", mechanism)
    options = _jaas(setting, problems)
    user = options.get("username")
    password = options.get("password")
    if not user or password is None:
        problems.add(
            f"{listener.name} is the inter-broker listener and uses {mechanism}: "
            f"listener.name.{listener.name.lower()}.{mechanism.lower()}.sasl.jaas.config must "
            "contain a username and a password."
        )
    return Login(mechanism=mechanism, user=user or "", password=password or "")


def _sasl(settings: Settings, listener: Listener, problems: Problems) -> SaslConfig:
    enabled = settings.of_listener(listener.name, "sasl.enabled.mechanisms")
    mechanisms = enabled.value if isinstance(enabled.value, tuple) else ()
    if not mechanisms:
        problems.add(
            f"{listener.name} is {listener.security_protocol}: sasl.enabled.mechanisms must be "
            f"set to one or more of {', '.join(MECHANISMS)}."
        )

    def integer(key: str, mechanism: str = "") -> int:
        value = settings.of_listener(listener.name, key, mechanism).value
        return value if isinstance(value, int) else 0

    users: dict[str, str] = {}
    if "PLAIN" in mechanisms:
        options = _jaas(settings.of_listener(listener.name, "sasl.jaas.config", "PLAIN"), problems)
        users = {
            name.removeprefix(USER_PREFIX): password
            for name, password in options.items()
            if name.startswith(USER_PREFIX)
        }
    return SaslConfig(
        mechanisms=mechanisms,
        plain_users=users,
        max_reauth_ms={
            mechanism: integer("connections.max.reauth.ms", mechanism) for mechanism in mechanisms
        },
        request_bytes_max=integer("sasl.server.max.receive.size"),
        failure_delay_ms=integer("connection.failed.authentication.delay.ms"),
        oauth=_oauth(settings, listener.name, problems) if "OAUTHBEARER" in mechanisms else None,
    )


def controller_tokens(settings: Settings, problems: Problems) -> OauthConfig | None:
    """How tokens of gRPC clients are verified; None if clients need a certificate."""
    name = _controller_listener(settings)
    url = settings.of_listener(name, "sasl.oauthbearer.jwks.endpoint.url", "OAUTHBEARER")
    return _oauth(settings, name, problems) if url.value else None


def _oauth(settings: Settings, listener: str, problems: Problems) -> OauthConfig:
    def oauth_setting(key: str) -> Setting:
        return settings.of_listener(listener, f"sasl.oauthbearer.{key}", "OAUTHBEARER")

    for key in ("jwks.endpoint.url", "expected.audience", "expected.issuer"):
        if not oauth_setting(key).value:
            # Without any of these, tokens of other issuers or for other services would be valid.
            problems.add(f"{listener} supports OAUTHBEARER: sasl.oauthbearer.{key} is required.")
    url = str(oauth_setting("jwks.endpoint.url").value or "")
    if url and not url.startswith(("https://", "http://", "file://")):
        problems.add(
            setting_error(
                oauth_setting("jwks.endpoint.url"), "must start with https://, file:// or http://"
            )
        )
    audiences = oauth_setting("expected.audience").value
    skew = oauth_setting("clock.skew.seconds").value
    refresh = oauth_setting("jwks.endpoint.refresh.ms").value
    return OauthConfig(
        jwks_url=url,
        audiences=audiences if isinstance(audiences, tuple) else (),
        issuer=str(oauth_setting("expected.issuer").value or ""),
        skew_s=skew if isinstance(skew, int) else 0,
        user_claim=str(oauth_setting("sub.claim.name").value),
        refresh_ms=refresh if isinstance(refresh, int) else 1,
    )


def _jaas(setting: Setting, problems: Problems) -> dict[str, str]:
    """The options of a JAAS login module: `org.apache.kafka…PlainLoginModule required a="b";`."""
    if not isinstance(setting.value, str) or not setting.value:
        return {}
    options = jaas.options_of(setting.value)
    if options is None:
        problems.add(setting_error(setting, 'must be: MODULE required NAME="VALUE" …;'))
    return options or {}
