"""A port is no more open than it has to be."""

import socket

import pytest

from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.sources import ConfigEntry

MACHINE = socket.gethostname()
VOTER = "controller.quorum.voters=1@localhost:9093"
SERVER = "controller.quorum.bootstrap.servers=localhost:9093"
PASSWORDS = "listeners=SASL_PLAINTEXT://:9092,CONTROLLER://:9093"
CERTIFICATES = "listeners=SSL://:9092,CONTROLLER://:9093"


def entries(text: str) -> list[ConfigEntry]:
    pairs = (word.partition("=") for word in f"node.id=1 cluster.id=a {text}".split())
    return [ConfigEntry(key, value, "the test") for key, _, value in pairs]


@pytest.mark.parametrize(
    ("text", "bound", "advertised"),
    [
        (f"{VOTER} {PASSWORDS}", "localhost", "localhost"),
        (f"{SERVER} {PASSWORDS}", "localhost", "localhost"),
        (f"{VOTER} {CERTIFICATES} ssl.client.auth=required", "localhost", "localhost"),
        (f"{VOTER} {CERTIFICATES}", "", MACHINE),
        (f"{VOTER} listeners=PLAINTEXT://:9092,CONTROLLER://:9093", "", MACHINE),
        (f"{VOTER} listeners=SASL_PLAINTEXT://:9092,CONTROLLER://0.0.0.0:9093", "0.0.0.0", MACHINE),
        (f"{VOTER},2@localhost:9094 {PASSWORDS}", "", MACHINE),
        (f"{SERVER} {PASSWORDS} advertised.listeners=CONTROLLER://kafka:9093", "", "kafka"),
        (f"controller.quorum.voters=1@kafka:9093 {PASSWORDS}", "", MACHINE),
        (VOTER, "localhost", "localhost"),
        (SERVER, "localhost", "localhost"),
        ("controller.quorum.voters=0@[::1]:9094,1@127.0.0.2:9093", "127.0.0.2", "127.0.0.2"),
        (f"{VOTER},2@kafka:9093", "", MACHINE),
    ],
)
def test_where_a_controller_listens(text: str, bound: str, advertised: str) -> None:
    config = ControllerConfig.from_sources(entries(text))
    assert (config.listener.host, config.advertised.host) == (bound, advertised)
    if text.startswith(SERVER):
        assert [voter.host for voter in config.controller_quorum_voters] == [advertised]


@pytest.mark.parametrize(
    ("text", "bound", "advertised"),
    [
        (VOTER, "localhost", "localhost"),
        (SERVER, "localhost", "localhost"),
        (f"{VOTER} controller.quorum.bootstrap.servers=kafka:9093", "", MACHINE),
        (f"{VOTER} listeners=PLAINTEXT://:9092", "", MACHINE),
        (f"{VOTER} advertised.listeners=PLAINTEXT://kafka:9092", "", "kafka"),
    ],
)
def test_where_a_broker_listens(text: str, bound: str, advertised: str) -> None:
    config = BrokerConfig.from_sources(entries(text))
    assert (config.listeners[0].host, config.advertised_listeners[0].host) == (bound, advertised)
