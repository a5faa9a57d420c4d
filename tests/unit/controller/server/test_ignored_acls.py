"""What looks protected but is not."""

from unittest.mock import Mock

import pytest

from controller.server.ignored_acls import BROKERS_MAX, IgnoredAcls
from klamm.common.ids import NodeId
from klamm.rpc.check_ins import VALID_MS
from klamm.security.wording import OPEN_PORT_NOTE
from klamm.v1.metadata_pb2 import DescribeClusterResponse
from klamm_tools.admin_client.health_wording import cluster_notes
from tests.clock import FakeClock


def test_a_broker_is_named_only_while_it_says_that_it_has_no_authorizer() -> None:
    ignored = IgnoredAcls(clock := FakeClock())
    for broker_id in range(BROKERS_MAX + 1):
        ignored.on_check_in(NodeId(broker_id), True)
    ignored.on_check_in(NodeId(0), False)
    assert ignored.broker_ids() == list(range(1, BROKERS_MAX))
    clock.now_ms += VALID_MS
    assert ignored.broker_ids() == []


@pytest.mark.parametrize("is_port_open", [False, True])
@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SASL_PLAINTEXT"])
def test_an_open_port_is_noted_beside_secured_brokers(is_port_open: bool, protocol: str) -> None:
    cluster = DescribeClusterResponse(is_port_open=is_port_open)
    cluster.brokers.add().endpoints.add(security_protocol=protocol)
    is_noted = cluster_notes(cluster, Mock()) == [OPEN_PORT_NOTE]
    assert is_noted == (is_port_open and protocol != "PLAINTEXT")
