"""Fixtures of the tests with real processes: clusters, and a check of their nodes."""

import gc
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.process.launcher import Nodes
from tests.process.running import Running, running
from tests.process.shared_cluster import checking_nodes, is_shared, shared


@pytest.fixture(scope="package")  # An idle cluster needs a tenth of a core.
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """A shared cluster of three controllers and three brokers. It refuses to take nodes down."""
    soon = {"log.cleaner.backoff.ms": "200"}
    with running(tmp_path_factory.mktemp("cluster") / "dir", soon) as started, shared(started):
        yield started


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    """Three controllers and three brokers, for one test that kills, stops or pauses nodes."""
    with running(tmp_path / "cluster") as started:
        yield started


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Let one worker run all tests of a cluster, with `--dist loadgroup`."""
    for item in items:
        is_here = item.path.is_relative_to(Path(__file__).parent)
        if is_here and isinstance(item, pytest.Function) and item.get_closest_marker("process"):
            is_common = "cluster" in item.fixturenames and not hasattr(item.module, "cluster")
            group = "cluster" if is_common else item.module.__name__
            item.add_marker(pytest.mark.xdist_group(group))


@pytest.fixture(autouse=True)
def checks_the_nodes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test if a node of the shared `cluster` has ended or logged a traceback, even if the
    test's clients saw no error. A test's own cluster is checked when it stops."""
    cluster = request.getfixturevalue("cluster") if "cluster" in request.fixturenames else None
    if cluster is None or not is_shared(cluster):
        yield
        return
    with checking_nodes(cluster):
        yield


@pytest.fixture(autouse=True)
def ends_forgotten_clients() -> None:
    """A client of librdkafka keeps reconnecting until it is collected, and the next cluster may get
    the same ports. So collect the clients of earlier tests before each test."""
    gc.collect()


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """For a test that starts its nodes itself."""
    with closing(Nodes(tmp_path)) as made:
        yield made


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    """Closes a test's clients, even if the test fails. List it after the cluster's fixture, so that
    they are closed while the cluster is still running."""
    with ExitStack() as stack:
        yield stack
