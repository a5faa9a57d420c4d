"""Fixtures of the tests with real processes: a shared cluster, and a check of its logs."""

from collections.abc import Iterator

import pytest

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
            # With three clusters on two cores, any timeout may be missed. The summary of the run
            # names each test that needed a second attempt.
            item.add_marker(pytest.mark.flaky(reruns=1, rerun_except="SafetyViolation"))


@pytest.fixture(autouse=True)
def no_traceback(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test if a node has logged a traceback, even if its clients saw no error."""
    if "cluster" in request.fixturenames and getattr(request.node, "execution_count", 1) > 1:
        request.getfixturevalue("cluster").restore()
    yield
    if "cluster" in request.fixturenames:
        it: Running = request.getfixturevalue("cluster")
        told = it.tracebacks()
        assert not told, "\n".join(told)
