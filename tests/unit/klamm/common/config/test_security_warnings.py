"""Settings that protect less than they seem to get a warning."""

import pytest

from klamm.common.config.security import warnings
from klamm.common.config.settings import Problems, resolve
from klamm.common.config.sources import Given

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
    given = [Given("listeners", "EXTERNAL://:9092", "a test"), Given(key, text, "a test")]
    found = list(warnings(resolve(given, Problems())))
    assert len(found) == bool(said)
    assert all(key in sentence and said in sentence for sentence in found)
