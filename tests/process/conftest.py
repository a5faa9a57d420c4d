"""Fixtures of the tests with real processes: a shared cluster, and a check of its logs."""

from collections.abc import Iterator

import pytest

from tests.process.running import Running, running
from tests.second_attempt import is_timeout


@pytest.fixture(scope="package")  # An idle cluster needs a tenth of a core.
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """A running cluster of three controllers and three brokers. Tests that kill nodes use their
    own."""
    soon = {"log.cleaner.backoff.ms": "200"}
    with running(tmp_path_factory.mktemp("cluster") / "dir", soon) as it:
        yield it


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Let one worker run all tests of a cluster, with `--dist loadgroup`, and allow each test a
    second attempt."""
    for item in items:
        if isinstance(item, pytest.Function) and item.get_closest_marker("process"):
            shared = "cluster" in item.fixturenames and not hasattr(item.module, "cluster")
            group = "cluster" if shared else item.module.__name__
            item.add_marker(pytest.mark.xdist_group(group))
            item.add_marker(pytest.mark.flaky(reruns=1))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Forbid the second attempt if setup, test or teardown raise anything but a timeout."""
    # Not the mark's `condition`: a timeout in the teardown would hide a failed assert from it.
    if call.excinfo is not None and not is_timeout(call.excinfo.value):
        item.add_marker(pytest.mark.flaky(reruns=0, rerun_except=".*"), append=False)


@pytest.fixture(autouse=True)
def no_traceback(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test if a node has logged a traceback, even if its clients saw no error."""
    if "cluster" in request.fixturenames and getattr(request.node, "execution_count", 1) > 1:
        request.getfixturevalue("cluster").heal()
    yield
    if "cluster" in request.fixturenames:
        it: Running = request.getfixturevalue("cluster")
        told = it.tracebacks()
        assert not told, "\n".join(told)
