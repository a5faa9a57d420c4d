"""A controller exports only the metrics that it can know in its role."""

from unittest.mock import Mock

import pytest

from controller.server.gauges import Gauges
from klamm.common.ids import NO_NODE
from tests.unit.controller.fake_quorum import ME, FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata


class MeasuredQuorum(FakeQuorum):
    role = "follower"
    lost_voters = ()

    def is_full(self) -> bool:
        return False


@pytest.mark.parametrize("leader", [ME, 2, NO_NODE], ids=["active", "standby", "no leader"])
def test_the_metrics_depend_on_who_leads(leader: int) -> None:
    quorum = MeasuredQuorum()
    quorum.elect(leader)
    active = Mock(metadata=FakeMetadata(), failing_tasks=list)
    render = Gauges(quorum, active, Mock(age_ms=0, loaded_count=0)).page()
    page = render().decode()
    assert ("\nraft_voter_lost{" in page) == (leader == ME)
    assert ("\ncontroller_last_applied_lag_seconds 0" in page) == (leader == ME)
    assert ("\ncontroller_offline_partitions " in page) == (leader != NO_NODE)
