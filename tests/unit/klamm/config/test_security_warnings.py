"""Settings that protect less than they seem to get a warning."""

import pytest

from klamm.config.security import warnings
from klamm.config.settings import Problems, resolve
from klamm.config.sources import ConfigEntry

BITNAMIS = 'LoginModule required username="user" password="bitnami" user_alice="secret";'


@pytest.mark.parametrize(
    ("key", "text", "said"),
    [
        ("listener.name.external.ssl.client.auth", "required", ""),
        ("listener.name.controller.ssl.client.auth", "required", ""),
        ("listener.name.http.ssl.client.auth", "required", ""),
        ("listener.name.extrenal.ssl.client.auth", "required", "has no such listener"),
        ("sasl.oauthbearer.jwks.endpoint.url", "https://login/keys", ""),
        ("sasl.oauthbearer.jwks.endpoint.url", "http://login/keys", "does not use https"),
        ("listener.name.external.plain.sasl.jaas.config", BITNAMIS, "default password"),
        ("listener.name.external.plain.sasl.jaas.config", BITNAMIS.replace("bitnami", "x"), ""),
    ],
)
def test_settings_that_protect_less_than_they_seem_to(key: str, text: str, said: str) -> None:
    given = [
        ConfigEntry("listeners", "EXTERNAL://:9092", "a test"),
        ConfigEntry(key, text, "a test"),
    ]
    found = list(warnings(resolve(given, Problems())))
    assert len(found) == bool(said)
    assert all(key in sentence and said in sentence for sentence in found)


@pytest.mark.parametrize(
    ("protocol", "broker_wide", "own", "is_warned"),
    [
        ("SASL_SSL", "required", None, True),
        ("SASL_SSL", "requested", None, True),
        ("SASL_SSL", "none", None, False),
        ("SASL_SSL", "required", "required", False),
        ("SASL_SSL", "required", "none", False),
        ("SSL", "required", None, False),
        ("SASL_PLAINTEXT", "required", None, False),
    ],
)
def test_a_warning_names_the_key_that_makes_a_sasl_listener_demand_certificates(
    protocol: str, broker_wide: str, own: str | None, is_warned: bool
) -> None:
    own_key = "listener.name.external.ssl.client.auth"
    keys = {
        "listeners": "external://:9092",
        "listener.security.protocol.map": f"EXTERNAL:{protocol}",
        "ssl.client.auth": broker_wide,
        own_key: own,
    }
    given = [ConfigEntry(key, text, "a test") for key, text in keys.items() if text is not None]
    found = list(warnings(resolve(given, Problems())))
    assert [own_key in sentence for sentence in found] == [True] * is_warned
