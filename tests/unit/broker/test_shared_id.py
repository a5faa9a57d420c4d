"""A broker with the node.id of a controller: Kafka refuses this, but a restore can lead to it."""

import pytest

from broker.app import warn_of_shared_id
from klamm.config.broker import BrokerConfig

VOTERS = "1@a:9093,2@b:9093"


@pytest.mark.parametrize(
    ("node_id", "roles", "warned"),
    [
        ("2", "broker", True),
        ("2", "", True),
        ("4", "broker", False),
        ("2", "broker,controller", False),
    ],
)
def test_a_broker_with_a_controllers_id_logs_a_warning(
    caplog: pytest.LogCaptureFixture, node_id: str, roles: str, warned: bool
) -> None:
    given = {"process_roles": roles} if roles else {}
    warn_of_shared_id(
        BrokerConfig.for_tests(node_id=node_id, controller_quorum_voters=VOTERS, **given)
    )
    assert [record.__dict__["fields"] for record in caplog.records] == [{"node_id": 2}] * warned
