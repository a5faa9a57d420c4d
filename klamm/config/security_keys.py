"""The config keys for TLS, SASL and authorization, which can also be set per listener:

ssl.keystore.location                                    all listeners
listener.name.external.ssl.keystore.location             the listener EXTERNAL
listener.name.external.plain.sasl.jaas.config            a SASL mechanism of that listener
"""

from klamm.config.keys import KeyFactory, KeyTable, Scope, table

MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
"""The mechanisms with which clients can authenticate to brokers."""

AUTHORIZERS = (
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
)
CLIENT_AUTH = ("none", "requested", "required")
STORE_TYPES = ("PEM", "PKCS12", "JKS")
TLS_VERSIONS = ("TLSv1.2", "TLSv1.3")

_node = KeyFactory(Scope.NODE)
_broker = KeyFactory(Scope.BROKER)

_TYPE = "Klamm detects PEM, PKCS#12 and JKS automatically."

_MATERIAL = (
    _node.text(
        "ssl.keystore.location",
        None,
        "The file with this node's private key and certificates, as PEM, PKCS#12 or JKS. When the "
        "file changes, new connections use the new certificate.",
    ),
    _node.password("ssl.keystore.password", "The password of a PKCS#12 or JKS keystore."),
    _node.password("ssl.key.password", "The password of an encrypted private key in a PEM file."),
    _node.password("ssl.keystore.key", "The private key in PEM format, instead of a file."),
    _node.text(
        "ssl.keystore.certificate.chain", None, "The certificates for ssl.keystore.key, as PEM."
    ),
    _node.text(
        "ssl.truststore.location",
        None,
        "The file with the trusted certificate authorities, as PEM, PKCS#12 or JKS. Defaults to "
        "the authorities that the operating system trusts.",
    ),
    _node.password("ssl.truststore.password", "The password of a PKCS#12 or JKS truststore."),
    _node.text(
        "ssl.truststore.certificates",
        None,
        "The trusted certificate authorities in PEM format, instead of a file.",
    ),
    _node.text("ssl.keystore.type", None, _TYPE, allowed=STORE_TYPES),
    _node.text("ssl.truststore.type", None, _TYPE, allowed=STORE_TYPES),
)

SECURITY_KEYS: KeyTable = table(
    *_MATERIAL,
    _node.text(
        "ssl.client.auth",
        "none",
        "Whether clients need a certificate. As in Kafka, a SASL_SSL listener ignores this key "
        "unless it is set for that listener, as listener.name.NAME.ssl.client.auth. The "
        "certificate then does not determine the user.",
        allowed=CLIENT_AUTH,
    ),
    _node.members(
        "ssl.enabled.protocols",
        "TLSv1.2,TLSv1.3",
        "The enabled TLS versions.",
        allowed=TLS_VERSIONS,
    ),
    _node.members(
        "ssl.cipher.suites", None, "The cipher suites for TLS 1.2, by their OpenSSL or IANA names."
    ),
    _node.text(
        "ssl.endpoint.identification.algorithm",
        "https",
        "With https, the certificates of other nodes must match their host names. An empty value "
        "disables this check.",
    ),
    _node.text(
        "ssl.principal.mapping.rules",
        "DEFAULT",
        "How the subject of a certificate is converted to a user name: "
        "RULE:pattern/replacement/[L or U],… The first matching rule applies. DEFAULT is the "
        "whole subject, such as CN=alice,OU=shop,O=Example.",
    ),
    _broker.members(
        "sasl.enabled.mechanisms",
        None,
        "The mechanisms with which clients can authenticate on SASL listeners.",
        allowed=MECHANISMS,
    ),
    _broker.text(
        "sasl.mechanism.inter.broker.protocol",
        "PLAIN",
        "The mechanism with which brokers authenticate to each other, if their listener uses SASL.",
        allowed=MECHANISMS[:3],
    ),
    _broker.password(
        "sasl.jaas.config",
        'Users and passwords, as in Kafka. For PLAIN, user_NAME="PASSWORD" defines a user. '
        "The options username and password are this broker's credentials for other brokers.",
    ),
    _broker.integer(
        "sasl.server.max.receive.size",
        524_288,
        "The maximum size of a request before the client has authenticated.",
        low=1,
    ),
    _broker.long(
        "connections.max.reauth.ms",
        0,
        "Clients must authenticate again after this time; 0 disables it (KIP-368).",
    ),
    _broker.integer(
        "connection.failed.authentication.delay.ms",
        100,
        "How long to delay the response to a failed authentication.",
    ),
    _node.text(
        "sasl.oauthbearer.jwks.endpoint.url",
        None,
        "The URL of the public keys that verify tokens: https://… or file://…. With "
        "http://…, the node logs a warning.",
    ),
    _node.members(
        "sasl.oauthbearer.expected.audience",
        None,
        "The allowed audiences of tokens.",
    ),
    _node.text("sasl.oauthbearer.expected.issuer", None, "The allowed issuer of tokens."),
    _node.integer(
        "sasl.oauthbearer.clock.skew.seconds",
        30,
        "The allowed clock skew between this node and the token's issuer.",
    ),
    _node.text(
        "sasl.oauthbearer.sub.claim.name", "sub", "The token claim that holds the user name."
    ),
    _node.long(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        3_600_000,
        "The interval at which the public keys are refreshed.",
        low=1,
    ),
    _node.text(
        "authorizer.class.name",
        None,
        "Enables ACLs: an operation is denied unless an ACL allows it. If unset, all operations "
        "are allowed.",
        allowed=AUTHORIZERS,
    ),
    _node.text(
        "super.users",
        None,
        "Users with full access, separated by semicolons: User:alice;User:CN=broker.",
    ),
    _node.flag(
        "allow.everyone.if.no.acl.found",
        False,
        "Whether everyone can access resources that have no ACLs.",
    ),
)
