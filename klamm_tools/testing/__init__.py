"""A Kafka cluster for tests, which can kill, pause and restart its nodes.

    from klamm_tools.testing import Cluster

    with Cluster(controllers=1, brokers=3) as kafka:
        kafka.create_topic("orders", partitions=3)
        with kafka.killed(kafka.leader("orders")):
            kafka.produce("orders", "three apples")
        assert kafka.records("orders") == ["three apples"]

With pytest, the fixture `kafka` is such a cluster, and `async_kafka` is its asyncio version; see
`klamm_tools.pytest_fixtures`.

    cluster      `Cluster`, whose methods run the operations of `local_cluster` in the host
    faults       the result of `Cluster.fault`
    application  the result of `Cluster.application`
    arguments    checks the arguments of methods
    unentered    finds faults that never began, because a `with` or an `await` is missing
    waiting      waits for a condition, by the real clock
    async_cluster  `AsyncCluster`, the same methods for coroutines
"""

from klamm_tools.local_cluster.groups import Group, SharedRecord
from klamm_tools.testing.async_cluster import AsyncCluster
from klamm_tools.testing.cluster import Cluster

__all__ = ["AsyncCluster", "Cluster", "Group", "SharedRecord"]
