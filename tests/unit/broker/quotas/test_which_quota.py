"""Which quota applies to a client: the most specific one, in the order of Kafka's documentation."""

import pytest

from klamm.metadata.quotas import Client, client_of, entity, limit_of

KEY = "producer_byte_rate"
ADA = Client("ada", "app")
IN_ORDER = [
    (entity(user="ada", client_id="app"), ADA),
    (entity(user="ada", client_id=""), ADA),
    (entity(user="ada"), Client("ada", "")),
    (entity(user="", client_id="app"), ADA),
    (entity(user="", client_id=""), ADA),
    (entity(user=""), Client("ada", "")),
    (entity(client_id="app"), Client("", "app")),
    (entity(client_id=""), Client("", "app")),
]
"""Entities of quotas, and who shares each with Ada's application. An empty part means any."""


@pytest.mark.parametrize("first", range(len(IN_ORDER)))
def test_the_most_specific_quota_applies(first: int) -> None:
    quotas = {entity: {KEY: float(n)} for n, (entity, _) in enumerate(IN_ORDER) if n >= first}
    for whose, _ in IN_ORDER[:first]:
        quotas[whose] = {"consumer_byte_rate": 1.0}  # A quota for something else.
    quotas[entity(user="bob", client_id="app")] = {KEY: 99.0}
    assert limit_of(quotas, KEY, ADA) == (float(first), IN_ORDER[first][1])


def test_when_no_quota_applies() -> None:
    others = {entity(user="bob"): {KEY: 1.0}, entity(ip=""): {"connection_creation_rate": 1.0}}
    assert limit_of(others, KEY, ADA) is None


def test_the_user_and_client_id_of_a_client() -> None:
    assert client_of("User:ada", "app") == ADA
    assert client_of("User:CN=a:b", None) == Client("CN=a:b", "")
    assert len(client_of("User:ada", "x" * 30_000).client_id) == 1_024, (
        "long client ids must be cut, because they are kept in memory"
    )
