"""A broker with the node.id of a controller does not start, as in Kafka."""

from contextlib import nullcontext

import pytest

from broker.app import check_node_id
from klamm.common.config.broker import BrokerConfig
from klamm.common.errors import StartError

VOTERS = "1@a:9093,2@b:9093"


@pytest.mark.parametrize(
    ("node_id", "roles", "is_refused"),
    [
        ("2", "broker", True),
        ("2", "", True),
        ("4", "broker", False),
        ("2", "broker,controller", False),
    ],
)
def test_a_broker_with_a_controllers_id_is_refused(
    node_id: str, roles: str, is_refused: bool
) -> None:
    given = {"process_roles": roles} if roles else {}
    config = BrokerConfig.for_tests(node_id=node_id, controller_quorum_voters=VOTERS, **given)
    with pytest.raises(StartError, match=r"got 2\.") if is_refused else nullcontext():
        check_node_id(config)
