"""What holds for all tests."""

import gc
import logging
import signal
from collections.abc import Iterator

import pytest
from hypothesis import settings

from klamm.common.gc_tuning import YOUNG_OBJECTS_MAX
from klamm.net import descriptors
from klamm_tools.pytest_fixtures import SHARED
from tests.coordinator_errors import no_coordinator_errors  # noqa: F401 - a fixture of all tests.
from tests.required_tools import pytest_runtest_makereport  # noqa: F401 - pytest calls this hook.

# A machine that others use may stand still in the middle of an example: a property has no deadline,
# and a test that hangs has pytest's.
settings.register_profile("klamm", parent=settings(), deadline=None)
settings.load_profile("klamm")

collect_ignore = ["kubernetes"]
"""These tests change whatever cluster kubectl reaches, so they run only if they are named."""


def pytest_configure() -> None:
    """Allow the tests as many files as a node: on macOS, a process begins with 256. Collect garbage
    as rarely as a node."""
    descriptors.raise_limit()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    # A shell starts background jobs with SIGINT ignored, and `nohup` ignores SIGHUP. Tests send
    # both to their children, which inherit an ignored signal, but not a handler.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give a worker a whole file of quick tests at a time, with `--dist loadgroup`. It takes longer
    to hand out thousands one by one. One worker gets all containers, which have fixed names."""
    for item in items:
        if item.get_closest_marker("docker"):
            item.add_marker(pytest.mark.xdist_group("docker"))
        elif item.nodeid.startswith("tests/unit/") and not item.get_closest_marker("process"):
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))


@pytest.fixture(scope="module", autouse=True)
def stops_shared_cluster(request: pytest.FixtureRequest) -> Iterator[None]:
    """Stop the cluster of the fixture `kafka` after each file. Idle, it needs a tenth of a core."""
    yield
    if SHARED in request.session.stash:
        request.session.stash[SHARED].close()
        del request.session.stash[SHARED]


def pytest_collection_finish() -> None:
    """Leave the thousands of tests, which stay until the end, out of garbage collections: the
    simulators collect before every run, and it took them 0.4 s each."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def restores_the_log_level() -> Iterator[None]:
    """Some tests run code that sets it for the process, and others count the records logged."""
    root = logging.getLogger()
    level = root.level
    yield
    root.setLevel(level)
