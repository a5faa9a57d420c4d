"""The pytest plugin that keeps what is needed to understand a failure after the run has ended.

The Makefile loads it together with `--junitxml DIRECTORY/junit.xml`. Each test in that report gets
the machine's load average, and the node logs of a failed test are copied to `DIRECTORY/TEST`. The
output of a failed test shows the load and names that directory.

Node logs are the files named `*.log` in pytest's temporary directory, so start nodes in `tmp_path`
or in a directory from `tmp_path_factory`. The logs of the `kafka` fixture's cluster are kept too.
"""

import os
import re
import time
from collections.abc import Generator, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from klamm_tools.sweep.fixture_names import CLUSTER

LOG_BYTES_MAX = 4_000_000
"""Only the end of a longer log is kept."""
NAME_LENGTH_MAX = 200
"""The length of a test's directory name. File systems allow 255 bytes."""
FILE_CLOCK_LAG_S = 0.02
"""Linux dates files by a clock that advances only once per timer tick."""

_TEMPORARY = pytest.StashKey[Path]()
"""The config stash key for this worker's temporary directory."""
_BEGAN_S = pytest.StashKey[float]()
"""The test stash key for the time at which the test began, in seconds since the epoch."""
_HAS_FAILED = pytest.StashKey[bool]()
"""A test stash key that is set once the test's setup, call or teardown has failed."""


@pytest.fixture(scope="session", autouse=True)
def _finds_the_temporary_directory(
    pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory
) -> None:
    pytestconfig.stash[_TEMPORARY] = tmp_path_factory.getbasetemp()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    item.stash[_BEGAN_S] = time.time()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Copy the logs when a test fails, and again after its teardown: some fixtures delete their
    logs as they end, and others write them only then."""
    report = yield
    load = f"{os.getloadavg()[0]:.1f}"
    if report.when == "teardown":  # The JUnit report takes its properties from this phase.
        report.user_properties.append(("load_average", load))
    if report.failed:
        item.stash[_HAS_FAILED] = True
    if _HAS_FAILED not in item.stash:
        return report

    destination = _directory_of(item)
    for name, content in (*_logs_on_disk(item), *_logs_of_fixture(item)):
        (destination / name).parent.mkdir(parents=True, exist_ok=True)
        (destination / name).write_bytes(content)
    if report.failed:
        began = _time_of_day(item.stash[_BEGAN_S])
        lines = [
            f"the test began at {began}, and failed at {_time_of_day(report.stop)}",
            f"load average: {load}",
            f"node logs, if any: {destination}",
        ]
        report.sections.append(("evidence", "\n".join(lines)))
    return report


def _time_of_day(epoch_s: float) -> str:
    """The local time, as in the nodes' logs."""
    return datetime.fromtimestamp(epoch_s, UTC).astimezone().time().isoformat("milliseconds")


def _directory_of(item: pytest.Item) -> Path:
    """The directory for a test's logs. GitHub rejects artifacts with colons in their paths."""
    test = item.nodeid.partition("@")[0]  # Without xdist's group.
    name = re.sub(r"[^\w.-]+", "-", test, flags=re.ASCII).strip("-")
    return Path(item.config.option.xmlpath).parent / name[:NAME_LENGTH_MAX]


def _logs_on_disk(item: pytest.Item) -> Iterator[tuple[Path, bytes]]:
    """Yield the relative path and the content of each log that may concern a test.

    If any log in a temporary directory changed during the test, all its logs are included, because
    the node that matters may be the one that has fallen silent. The directory of a cluster that the
    test has as a fixture is included even if none of its nodes logged anything.
    """
    temporary = item.config.stash.get(_TEMPORARY, None)
    if temporary is None:  # The test failed before its first fixture.
        return
    fixtures = getattr(item, "funcargs", None) or {}
    of_clusters = [getattr(fixture, "directory", None) for fixture in fixtures.values()]
    for directory in temporary.iterdir():
        if directory.is_symlink():  # pytest links each name to its latest directory.
            continue
        logs = dict(_dated_logs(directory))
        has_changed = any(
            changed_s >= item.stash[_BEGAN_S] - FILE_CLOCK_LAG_S for changed_s in logs.values()
        )
        is_used = any(
            isinstance(path, Path) and path.is_relative_to(directory) for path in of_clusters
        )
        if has_changed or is_used:
            for path in logs:
                with suppress(OSError):
                    yield path.relative_to(temporary), _end_of(path)


def _dated_logs(directory: Path) -> Iterator[tuple[Path, float]]:
    """Yield each log below a directory with the time of its last change. Nodes may be deleting
    files meanwhile, and tests break disks on purpose, so whatever is unreadable is left out."""
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            is_segment = re.fullmatch(r"\d{20}", path.stem) is not None
            if path.suffix == ".log" and not is_segment:
                with suppress(OSError):
                    if path.is_file():
                        yield path, path.stat().st_mtime


def _end_of(path: Path) -> bytes:
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - LOG_BYTES_MAX, 0))
        return file.read(LOG_BYTES_MAX)


def _logs_of_fixture(item: pytest.Item) -> Iterator[tuple[Path, bytes]]:
    """The same for the cluster of Klamm's own fixtures, which is not in pytest's directory."""
    cluster = item.stash.get(CLUSTER, None)
    if cluster is None:
        return
    # The cluster may have stopped or hung, and an error in a hook would end the whole session.
    with suppress(Exception):
        for node in cluster.nodes:
            yield Path("kafka", f"{node}.log"), cluster.log(node).encode()[-LOG_BYTES_MAX:]
