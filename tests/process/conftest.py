"""Fixtures of the tests with real processes: a shared cluster, and a check of its logs."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.process.launcher import Nodes
from tests.process.running import Running, running


@pytest.fixture(scope="package")  # An idle cluster needs a tenth of a core.
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """A running cluster of three controllers and three brokers. Tests that kill nodes use their
    own."""
    soon = {"log.cleaner.backoff.ms": "200"}
    with running(tmp_path_factory.mktemp("cluster") / "dir", soon) as it:
        yield it


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Let one worker run all tests of a cluster, with `--dist loadgroup`."""
    for item in items:
        if isinstance(item, pytest.Function) and item.get_closest_marker("process"):
            shared = "cluster" in item.fixturenames and not hasattr(item.module, "cluster")
            group = "cluster" if shared else item.module.__name__
            item.add_marker(pytest.mark.xdist_group(group))


@pytest.fixture(autouse=True)
def no_traceback(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test if a node has logged a new traceback, even if its clients saw no error."""
    has_cluster = "cluster" in request.fixturenames
    it: Running | None = request.getfixturevalue("cluster") if has_cluster else None
    yield
    tracebacks = [] if it is None else it.new_tracebacks()
    assert not tracebacks, "\n".join(tracebacks)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """For a test that starts its nodes itself."""
    with closing(Nodes(tmp_path)) as made:
        yield made
