"""Environment variables and overrides: which of them are configuration keys."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.config.settings import ALL_KEYS
from klamm.config.sources import (
    ConfigEntry,
    from_environment,
    from_overrides,
    key_of_variable,
    variable_of_key,
)


@pytest.mark.parametrize(
    ("variable", "key"),
    [
        # The rule of Apache's image, as in its compose files.
        ("KAFKA_NODE_ID", "node.id"),
        ("KAFKA_ADVERTISED_LISTENERS", "advertised.listeners"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "controller.quorum.voters"),
        ("KAFKA_A__B___C_D", "a_b-c.d"),
        # Three names for the cluster id.
        ("CLUSTER_ID", "cluster.id"),
        ("KAFKA_CLUSTER_ID", "cluster.id"),
        ("KAFKA_KRAFT_CLUSTER_ID", "cluster.id"),
        # wurstmeister's image.
        ("KAFKA_CREATE_TOPICS", "klamm.create.topics"),
        # Bitnami's image.
        ("KAFKA_CFG_NODE_ID", "node.id"),
        # Klamm's own keys, with either prefix.
        ("KLAMM_HTTP_PORT", "klamm.http.port"),
        ("KAFKA_KLAMM_HTTP_PORT", "klamm.http.port"),
        # Variables for the images themselves.
        ("KAFKA_HEAP_OPTS", None),
        ("KAFKA_JMX_PORT", None),
        ("KAFKA_LOG4J_LOGGERS", None),
        ("KLAMM_STATE_DIR", None),
        # Variables that Kubernetes sets for each Service.
        ("KAFKA_SERVICE_HOST", None),
        ("KAFKA_1_SERVICE_PORT_CLIENTS", None),
        ("KAFKA_1_PORT_9092_TCP_ADDR", None),
        ("KLAMM_PORT_9093_TCP", None),
        # Not for Kafka.
        ("PATH", None),
        ("NODE_ID", None),
    ],
)
def test_the_key_of_a_variable(variable: str, key: str | None) -> None:
    assert key_of_variable(variable) == key


def test_addresses_of_kubernetes_services_are_ignored() -> None:
    assert from_environment({"KAFKA_PORT": "tcp://10.0.0.1:9092"}) == ()


@given(st.text("abcz_-.", min_size=1).filter(lambda key: not _ambiguous(key)))
def test_variable_names_can_be_converted_to_keys_and_back(key: str) -> None:
    assert key_of_variable(variable_of_key(key)) == key


def _ambiguous(key: str) -> bool:
    """Whether the name has two separators side by side or one at either end. Apache's rule is
    ambiguous for these."""
    marks = [mark in "_-." for mark in key]
    side_by_side = any(a and b for a, b in itertools.pairwise(marks))
    return side_by_side or marks[0] or marks[-1]


def test_every_key_can_be_set_from_the_environment() -> None:
    assert [key_of_variable(variable_of_key(key)) for key in ALL_KEYS] == list(ALL_KEYS)


def test_overrides() -> None:
    assert from_overrides(["a.b=c=d", "x"]) == (
        ConfigEntry("a.b", "c=d", "--override"),
        ConfigEntry("x", "", "--override without ="),
    )
