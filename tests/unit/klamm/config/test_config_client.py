"""The file for --command-config."""

import pytest

from klamm.common.errors import StartError
from klamm.config.client import client_security

FILE = """\
bootstrap.servers=kafka:9092
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
  username="alice" password="secret";
ssl.truststore.type=PEM
ssl.truststore.location=/authority.pem
request.timeout.ms=5000
"""


def test_tls_with_a_password() -> None:
    security = client_security("admin.properties", FILE)
    assert security.tls is not None
    assert (security.tls.truststore_location, security.tls.checks_hosts) == ("/authority.pem", True)
    login = security.login
    assert login is not None
    assert (login.mechanism, login.user, login.password) == ("SCRAM-SHA-512", "alice", "secret")


def test_an_empty_file_means_plain_text() -> None:
    security = client_security("x", "")
    assert (security.tls, security.login) == (None, None)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("security.protocol=TLS", "x: security.protocol must be one of PLAINTEXT, SSL"),
        ("security.protocol=SASL_SSL", "x: sasl.mechanism must be one of PLAIN, SCRAM-SHA-256"),
        (
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN",
            "x: sasl.jaas.config must contain a username",
        ),
        ("security.protocol=SSL\nssl.truststore.type=FILE", "x: ssl.truststore.type=FILE (x:2)"),
    ],
)
def test_invalid_settings_are_refused(text: str, said: str) -> None:
    with pytest.raises(StartError) as refused:
        client_security("x", text)
    assert said in str(refused.value)


@pytest.mark.parametrize(
    ("line", "kafkas"),
    [
        ("ssl.ca.location=/ca.pem", "ssl.truststore.location"),
        ("ssl.key.location=/me.pem", "ssl.keystore.location"),
        ("sasl.mechanisms=PLAIN", "sasl.mechanism."),
        ("sasl.username=a", "sasl.jaas.config"),
    ],
)
def test_a_file_for_librdkafka_is_recognised(line: str, kafkas: str) -> None:
    with pytest.raises(StartError, match=f"is a librdkafka configuration.*{kafkas}"):
        client_security("x", f"security.protocol=ssl\n{line}\n")
