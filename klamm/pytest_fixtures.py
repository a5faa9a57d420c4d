"""The fixture `kafka`: a cluster of real nodes. pytest finds it once Klamm is installed.

    def test_orders_survive_a_dead_broker(kafka):
        kafka.create_topic("orders", partitions=3)
        with kafka.killed(kafka.leader("orders")):
            place_order(kafka.bootstrap_servers, "three apples")
        assert kafka.records("orders") == ["three apples"]

All tests of a process share a cluster; with pytest-xdist each worker has its own. Before each test
all nodes are started, and what other tests have left is removed: see `Cluster.reset`. A test with a
marker, such as `@pytest.mark.klamm(brokers=1, config={"num.partitions": "6"})`, gets a cluster of
its own. If a test fails, the report shows what went wrong with the data, if that is certain, and
what happened to the cluster during the test.
"""

import time
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

from klamm.sweep.plugin import CLUSTER

if TYPE_CHECKING:  # The import takes half a second, which tests without `kafka` do not need.
    from klamm.testing import AsyncCluster, Cluster

SIZES = ("controllers", "brokers")
SHARED = pytest.StashKey["Cluster"]()
BEGAN_S = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    for kind in SIZES:
        parser.addini(f"klamm_{kind}", f"How many {kind} the fixture `kafka` has.", default="3")
    parser.addini(
        "klamm_config",
        "Configuration keys for every node of the cluster, as KEY=VALUE.",
        type="linelist",
        default=[],
    )
    parser.addini(
        "klamm_topics",
        "Topics that exist before each test: NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY],…",
        default="",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "klamm(controllers=3, brokers=3, config={}, topics='', secure=False): a cluster for this "
        "test alone. klamm(sweep=True): find the faults that break it",
    )


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> Iterator["Cluster"]:
    """A Kafka cluster whose nodes can be killed: see `klamm.testing.Cluster`."""
    markers = request.node.iter_markers("klamm")  # The closest one is the first.
    marker = next((marker for marker in markers if set(marker.kwargs) != {"sweep"}), None)
    if marker is not None:
        asked = {name: value for name, value in marker.kwargs.items() if name != "sweep"}
        with closing(_start_cluster(request.config, **asked)) as own:
            request.node.stash[CLUSTER], request.node.stash[BEGAN_S] = own, time.time()
            yield own
        return
    stash = request.session.stash
    if SHARED not in stash:
        stash[SHARED] = _start_cluster(request.config)
    shared = stash[SHARED]
    shared.reset()
    request.node.stash[CLUSTER], request.node.stash[BEGAN_S] = shared, time.time()
    yield shared


@pytest.fixture
def async_kafka(kafka: "Cluster") -> "AsyncCluster":
    """The same cluster for coroutines: see `klamm.testing.AsyncCluster`."""
    from klamm.testing import AsyncCluster

    return AsyncCluster(kafka)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if SHARED in session.stash:
        session.stash[SHARED].close()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    outcome = yield
    if outcome.excinfo is not None:
        return
    report = outcome.get_result()
    if report.when == "call" and report.failed and CLUSTER in item.stash:
        from klamm.sweep.cluster import examine_data

        cluster, began_s = item.stash[CLUSTER], item.stash[BEGAN_S]
        if lines := examine_data(cluster):
            report.sections.append(("what went wrong with the data", "\n".join(lines)))
        report.sections.append(("what happened to the Kafka cluster", cluster.timeline(began_s)))


def _start_cluster(pytest_config: pytest.Config, **asked: Any) -> "Cluster":
    from klamm.sweep.cluster import notice_reads
    from klamm.testing import Cluster

    if unknown := set(asked) - {*SIZES, "config", "topics", "secure"}:
        raise pytest.UsageError(f"pytest.mark.klamm has no {', '.join(sorted(unknown))}")
    controllers, brokers = (
        int(asked.get(size, pytest_config.getini(f"klamm_{size}"))) for size in SIZES
    )
    keys = dict(text.split("=", 1) for text in pytest_config.getini("klamm_config"))
    cluster = Cluster(
        controllers=controllers,
        brokers=brokers,
        config={**keys, **asked.get("config", {})},
        topics=asked.get("topics", pytest_config.getini("klamm_topics")),
        secure=bool(asked.get("secure")),
    ).start()
    notice_reads(cluster)
    return cluster
