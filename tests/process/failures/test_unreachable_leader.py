"""A broker that reaches the controllers but not its followers, with Kafka's default lag time."""

from collections.abc import Iterator

import pytest

from klamm_tools.testing import Cluster
from tests.deadline import until
from tests.process.verifying import verifying

pytestmark = pytest.mark.process


@pytest.fixture
def kafka() -> Iterator[Cluster]:
    config = {"min.insync.replicas": "2", "replica.lag.time.max.ms": "30000"}
    with Cluster(controllers=1, brokers=3, config=config) as cluster:
        yield cluster


def test_it_resigns_only_where_no_acknowledged_record_is_lost(kafka: Cluster) -> None:
    kafka.create_topic("idle", partitions=1, replicas=3)
    leader = kafka.leader("idle", 0)
    followers = [broker for broker in kafka.brokers if broker != leader]
    with verifying("--bootstrap-server", kafka.bootstrap_servers, "--acks", "1") as verifier:
        with kafka.cut(leader, *followers):
            until(lambda: kafka.leader("idle", 0) in followers, "the resignation")
            kafka.produce("idle", "written during the cut")
        verifier.wait_for_traffic()
        verifier.press_ctrl_c()
        verifier.report("passed")
