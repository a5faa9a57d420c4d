"""The keys for TLS, SASL and ACLs, and their error messages."""

from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.load import Arguments, load_broker
from klamm.config.security import LinkSecurity, OauthConfig

FILE = """\
node.id=1
cluster.id=abc
controller.quorum.voters=1@localhost:9093
listeners=PLAINTEXT://:9092,OUT.SIDE://:9094,INSIDE://:9095
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OUT.SIDE:SASL_SSL,INSIDE:SSL,CONTROLLER:SSL
inter.broker.listener.name=INSIDE
ssl.keystore.location=/all.pem
ssl.keystore.type=PEM
listener.name.inside.ssl.client.auth=required
listener.name.controller.ssl.truststore.location=/controllers.pem
listener.name.out.side.ssl.keystore.location=/outside.p12
listener.name.out.side.ssl.keystore.password=secret
listener.name.out.side.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512,OAUTHBEARER
listener.name.out.side.scram-sha-512.connections.max.reauth.ms=4000
listener.name.out.side.oauthbearer.sasl.server.callback.handler.class=org.apache.kafka.X
sasl.oauthbearer.jwks.endpoint.url=file:///keys.json
sasl.oauthbearer.expected.audience=klamm
sasl.oauthbearer.expected.issuer=us
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin;User:CN=broker,O=Klamm\\\\, Inc
listener.name.out.side.plain.sasl.jaas.config=\\
  org.apache.kafka.common.security.plain.PlainLoginModule required username="me" \\
  user_alice="alice-\\\\"secret" user_bob='b';
"""


def test_each_listener_has_its_own_settings(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text(FILE)
    config = load_broker(Arguments(file), {})
    assert config.security["PLAINTEXT"].tls is None
    assert config.security["PLAINTEXT"].sasl is None
    outside = config.security["OUT.SIDE"]
    inside = config.security["INSIDE"]
    assert outside.tls is not None
    assert (outside.tls.keystore_location, outside.tls.keystore_password) == (
        "/outside.p12",
        "secret",
    )
    assert inside.tls is not None
    assert (inside.tls.keystore_location, inside.tls.client_auth) == ("/all.pem", "required")
    assert outside.sasl is not None
    assert outside.sasl.plain_users == {"alice": 'alice-"secret', "bob": "b"}
    assert outside.sasl.max_reauth_ms == {"PLAIN": 0, "SCRAM-SHA-512": 4000, "OAUTHBEARER": 0}
    assert outside.sasl.oauth == OauthConfig(
        jwks_url="file:///keys.json",
        audiences=("klamm",),
        issuer="us",
        skew_s=30,
        user_claim="sub",
        refresh_ms=3_600_000,
    )
    assert config.inter_broker_security == LinkSecurity(tls=inside.tls)
    assert config.controller_tls is not None
    assert config.controller_tls.truststore_location == "/controllers.pem"
    assert config.authorizer is not None
    assert config.authorizer.super_users == {"User:admin", "User:CN=broker,O=Klamm\\, Inc"}
    assert "secret" not in "".join(
        str(setting.shown) for setting in config.settings.by_listener.values()
    )


PLAIN = {"listeners": "SASL_PLAINTEXT://:1", "sasl_enabled_mechanisms": "PLAIN"}
LOGIN = 'x.Y required username="a" password="b";'


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ({"listeners": "SSL://:1"}, "SSL is SSL: ssl.keystore.location must be set"),
        (
            {"listeners": "SASL_PLAINTEXT://:1"},
            "sasl.enabled.mechanisms must be set to one or more of PLAIN, SCRAM-SHA-256",
        ),
        (PLAIN, "listener.name.sasl_plaintext.plain.sasl.jaas.config must contain a username"),
        (
            PLAIN | {"sasl_jaas_config": "x.Y required username=secret"},
            "sasl.jaas.config=[hidden] (the test): must be: MODULE required",
        ),
        (
            PLAIN | {"sasl_jaas_config": LOGIN, "sasl_enabled_mechanisms": "OAUTHBEARER"},
            "supports OAUTHBEARER: sasl.oauthbearer.expected.issuer is required",
        ),
        (
            {"listener_security_protocol_map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL"},
            "but not SASL. On all nodes, map it as CONTROLLER:SSL with ssl.client.auth=required",
        ),
        ({"security_inter_broker_protocol": "SSL"}, "no listener uses this protocol"),
    ],
)
def test_missing_and_contradictory_settings_are_refused(keys: dict[str, str], said: str) -> None:
    with pytest.raises(StartError) as refused:
        BrokerConfig.for_tests(**keys)
    assert said in str(refused.value)


def test_a_broker_authenticates_to_others() -> None:
    config = BrokerConfig.for_tests(**PLAIN, sasl_jaas_config=LOGIN)
    login = config.inter_broker_security.login
    assert login is not None
    assert (login.mechanism, login.user, login.password) == ("PLAIN", "a", "b")


def test_controllers_can_use_tls() -> None:
    assert ControllerConfig.for_tests().tls is None
    config = ControllerConfig.for_tests(
        listener_security_protocol_map="CONTROLLER:SSL", ssl_keystore_location="/x"
    )
    assert config.tls is not None
    assert config.tls.keystore_location == "/x"


BY_TLS = {"listener_security_protocol_map": "CONTROLLER:SSL", "ssl_keystore_location": "/x"}
AUTHORIZER = {
    "authorizer_class_name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super_users": "User:CN=admin",
}


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        (BY_TLS | {"ssl_keystore_location": ""}, "ssl.keystore.location must be set"),
        (BY_TLS | {"ssl_client_auth": "required"}, "ssl.truststore.location must be set"),
        (
            BY_TLS | {"ssl_client_auth": "requested"},
            "set listener.name.controller.ssl.client.auth=required or none",
        ),
        (
            BY_TLS | {"ssl_endpoint_identification_algorithm": ""},
            "set listener.name.controller.ssl.endpoint.identification.algorithm=https",
        ),
        (BY_TLS | AUTHORIZER, "nodes must authenticate to controllers"),
        (AUTHORIZER, "super.users=User:ANONYMOUS"),
    ],
)
def test_settings_that_controllers_do_not_support_are_refused(
    keys: dict[str, str], said: str
) -> None:
    with pytest.raises(StartError) as refused:
        ControllerConfig.for_tests(**keys)
    assert said in str(refused.value)


def test_a_controller_starts_with_an_authorizer_that_allows_everyone() -> None:
    config = ControllerConfig.for_tests(**AUTHORIZER, allow_everyone_if_no_acl_found="true")
    assert config.authorizer is not None
