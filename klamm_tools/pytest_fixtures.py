"""The fixtures `kafka`, `kafka_module` and `kafka_session`: clusters of real nodes.

    def test_orders_survive_a_dead_broker(kafka):
        kafka.create_topic("orders", partitions=3)
        with kafka.killed(kafka.leader("orders")):
            place_order(kafka.bootstrap_servers, "three apples")
        assert kafka.records("orders") == ["three apples"]

A fixture holds a cluster until its scope ends. The next fixture then resets and reuses that cluster
instead of starting a new one. With pytest-xdist, each worker has its own clusters. If a test uses
several of these fixtures, they all share the cluster of the one with the widest scope. A marker
such as `@pytest.mark.klamm(brokers=1, config={"num.partitions": "6"})` gives a test or module a
dedicated cluster. When a test fails, the report shows any definite problems with the data, and what
happened to the cluster during the test.

A fault lasts until the end of the test or fixture that injected it. The hooks clean up every
cluster that outlives a test, because a test can also reach a cluster through `getfixturevalue` or a
global variable.

`item.stash[CLUSTER]` holds a test's running cluster, and is set before any fixture that depends on
the cluster runs. The first `pytest_runtest_setup` hook sets it if a module or session fixture
already holds the cluster. Otherwise the Klamm fixture sets it.
"""

import os
import sys
from collections.abc import Collection, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import pytest

from klamm_tools.sweep.fixture_names import CLUSTER, WIDE_FIXTURES

if TYPE_CHECKING:  # The import takes half a second, which tests without `kafka` do not need.
    from klamm_tools.local_cluster.fixture_scopes import FixtureSetup, FunctionScope
    from klamm_tools.local_cluster.host.remote import Remote
    from klamm_tools.testing import AsyncCluster, Cluster

PORT_MAX = 65_535
NODE_KINDS = ("controllers", "brokers")


class HeldCluster(NamedTuple):
    """A cluster held by `kafka_module` or `kafka_session`."""

    cluster: "Cluster"
    options: dict[str, Any]
    """The arguments of the marker with which the cluster was started."""


SHARED = pytest.StashKey["Cluster"]()
"""The session stash key for a running cluster that is free for reuse."""
HELD = pytest.StashKey[dict[str, HeldCluster]]()
"""The config stash key for the clusters held by module and session fixtures, by fixture name."""
SETUPS: "pytest.StashKey[list[list[Remote[FixtureSetup]]]]" = pytest.StashKey()
"""The config stash key for the stack of wider-scoped fixtures that are being set up.

Each entry has one `FixtureSetup` per held cluster. Entries nest when a fixture calls
`getfixturevalue`.
"""
HAS_STARTED = pytest.StashKey[bool]()
"""A config stash key that is set once any fixture has requested a cluster."""
TEST = pytest.StashKey[pytest.Item]()
"""The session stash key for the current test."""
SCOPE: "pytest.StashKey[Remote[FunctionScope]]" = pytest.StashKey()
"""The test stash key for the test's `FunctionScope`, which is set together with `CLUSTER`."""


def pytest_addoption(parser: pytest.Parser) -> None:
    for kind in NODE_KINDS:
        parser.addini(f"klamm_{kind}", f"The number of {kind} in the `kafka` fixture.", default="3")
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
    port = "The port of the first broker, such as 9092; 0 picks free ports."
    parser.addini("klamm_port", port, default="0")
    parser.getgroup("klamm").addoption("--klamm-port", metavar="PORT", help=port)


def pytest_configure(config: pytest.Config) -> None:
    config.stash[HELD] = {}
    config.stash[SETUPS] = []
    config.pluginmanager.register(_UnenteredBlocks())
    config.addinivalue_line(
        "markers",
        "klamm(controllers=3, brokers=3, config={}, topics='', secure=False): a dedicated cluster "
        "for this test or module. klamm(sweep=True): find the faults that break it",
    )


@pytest.fixture(scope="session")
def kafka_session(request: pytest.FixtureRequest) -> Iterator["Cluster"]:
    """A Kafka cluster whose topics and groups remain until the last test has run."""
    with _borrowed(request.session, {}) as cluster:
        yield from _hold(request, HeldCluster(cluster, {}))


@pytest.fixture(scope="module")
def kafka_module(request: pytest.FixtureRequest) -> Iterator["Cluster"]:
    """A Kafka cluster whose topics and groups remain until the module's last test has run."""
    options = _marker_options(request.node)
    tests = (item for item in request.session.items if request.node in item.listchain())
    if any(set(WIDE_FIXTURES) <= set(getattr(test, "fixturenames", ())) for test in tests):
        request.getfixturevalue("kafka_session")
        # The project may have overridden `kafka_session` with its own fixture.
        if held := request.config.stash[HELD].get("kafka_session"):
            yield from _hold(request, held)
            return
    with _borrowed(request.session, options) as cluster:
        yield from _hold(request, HeldCluster(cluster, options))


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> Iterator["Cluster"]:
    """A Kafka cluster whose nodes can be killed: see `klamm_tools.testing.Cluster`."""
    if held := _held_for(request.config, request.fixturenames):
        yield held.cluster
        return
    with _borrowed(request.session, _marker_options(request.node)) as cluster:
        from klamm_tools.local_cluster.fixture_scopes import FunctionScope
        from klamm_tools.local_cluster.host.remote import HostEndedError

        _begin_test_scope(request.node, cluster)
        yield cluster
        with suppress(HostEndedError):  # If the host exited, so did the applications.
            request.node.stash[SCOPE].run(FunctionScope.close_applications)


@pytest.fixture
def async_kafka(kafka: "Cluster") -> "AsyncCluster":
    """The same cluster for coroutines: see `klamm_tools.testing.AsyncCluster`."""
    from klamm_tools.testing import AsyncCluster

    return AsyncCluster(kafka)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    item.session.stash[TEST] = item
    if held := _held_for(item.config, getattr(item, "fixturenames", ())):
        _begin_test_scope(item, held.cluster)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Arrange to clear the test's faults from any cluster that outlives it. Its data stays."""
    item.addfinalizer(lambda: _end_faults(item.config, id(item)))
    if held := _held_for(item.config, getattr(item, "fixturenames", ())):
        if _marker_options(item) not in ({}, held.options):
            _fail(
                "pytest.mark.klamm asks for a different cluster than the one kafka_session or "
                "kafka_module provides for this test. Configure kafka_session in pytest.ini, and "
                "kafka_module there or with the module's `pytestmark`."
            )
        from klamm_tools.local_cluster.fixture_scopes import FunctionScope

        scope = item.stash[SCOPE]
        scope.run(FunctionScope.keep_applications)
        item.addfinalizer(lambda: scope.run(FunctionScope.close_applications))


@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, Any, None]:
    """Keep the faults that a fixture injects until its teardown, and then clear them."""
    config = request.config
    request.addfinalizer(lambda: _end_faults(config, id(request)))
    if request.scope == "function":
        yield
        return
    setups = [setup for held in config.stash[HELD].values() for setup in _begin_setup(held)]
    config.stash[SETUPS].append(setups)
    yield
    for setup in config.stash[SETUPS].pop():
        from klamm_tools.local_cluster.fixture_scopes import FixtureSetup
        from klamm_tools.local_cluster.host.remote import HostEndedError

        with suppress(HostEndedError):
            setup.run(FixtureSetup.keep_faults, id(request))


def _begin_setup(held: HeldCluster) -> "Iterator[Remote[FixtureSetup]]":
    """Yield a new `FixtureSetup` for a held cluster, or nothing if its host process has exited."""
    from klamm_tools.local_cluster.fixture_scopes import begin_setup
    from klamm_tools.local_cluster.host.remote import HostEndedError

    with suppress(HostEndedError):
        yield held.cluster.remote.keep(begin_setup)


def _end_faults(config: pytest.Config, owner_id: int) -> None:
    """End the faults of a test or fixture in all clusters that outlive a test."""
    for held in config.stash[HELD].values():
        from klamm_tools.local_cluster.fixture_scopes import end_faults
        from klamm_tools.local_cluster.host.remote import HostEndedError

        with suppress(HostEndedError):  # If the host exited, the faults are already gone.
            held.cluster.remote.run(end_faults, owner_id)
    if mistakes := _take_unentered():  # Report mistakes made during a fixture's teardown.
        _fail(mistakes)


class _UnenteredBlocks:
    """Fails a test that forgot a `with` or an `await`, so that a fault never took effect.

    This is a separate plugin, because a plugin can implement each hook only once.
    """

    def __init__(self) -> None:
        self._fixture_mistakes: dict[str, str] = {}
        """The forgotten `with` or `await` in each wider-scoped fixture, by fixture name. Such a
        mistake fails every test that uses the fixture."""

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, Any, None]:
        before = _unentered_blocks()
        yield
        if request.scope != "function" and (mistakes := _unentered_blocks() - before):
            name = str(request.fixturename)
            self._fixture_mistakes[name] = "\n".join(sorted(mistakes))
            request.addfinalizer(lambda: self._fixture_mistakes.pop(name, None))

    @pytest.hookimpl(trylast=True)  # It runs only if the test has passed.
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        if mistakes := _take_unentered():
            _fail(mistakes)
        for name in getattr(item, "fixturenames", ()):
            if name in self._fixture_mistakes:
                _fail(self._fixture_mistakes[name])

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self) -> None:
        _take_unentered()  # Ignore blocks that a failed or skipped test never got to enter.


def _unentered_blocks() -> set[str]:
    """Call `unentered.blocks`, without importing `klamm_tools.testing` if no test has used it."""
    unentered = sys.modules.get("klamm_tools.testing.unentered")
    return set() if unentered is None else set(unentered.blocks())


def _take_unentered() -> str:
    """Call `unentered.take`, without importing `klamm_tools.testing` if no test has used it."""
    unentered = sys.modules.get("klamm_tools.testing.unentered")
    return "" if unentered is None else str(unentered.take())


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    has_workers = config.pluginmanager.has_plugin("dsession")  # This is pytest-xdist's plugin.
    if config.getoption("klamm_port") and HAS_STARTED not in config.stash and not has_workers:
        terminalreporter.write_line(
            "--klamm-port had no effect because no test uses a Klamm fixture. To start a cluster "
            "for all tests, add: -o usefixtures=kafka_session"
        )


@pytest.hookimpl(trylast=True)  # After Ctrl-C, pytest tears down the fixtures in this hook.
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
        from klamm_tools.local_cluster.fixture_scopes import FunctionScope
        from klamm_tools.local_cluster.host.remote import HostEndedError
        from klamm_tools.sweep.watch import examine_data

        with suppress(HostEndedError, TimeoutError):  # An error in a hook would end the session.
            if lines := examine_data(item.stash[CLUSTER]):
                report.sections.append(("what went wrong with the data", "\n".join(lines)))
            report.sections += item.stash[SCOPE].run(FunctionScope.report)


def _marker_options(node: pytest.Item | pytest.Collector) -> dict[str, Any]:
    """Return the cluster arguments from the closest `klamm` marker that has any."""
    for marker in node.iter_markers("klamm"):
        if options := {name: value for name, value in marker.kwargs.items() if name != "sweep"}:
            return options
    return {}


def _held_for(config: pytest.Config, fixtures: Collection[str]) -> HeldCluster | None:
    """Return the cluster held by the widest module or session fixture in `fixtures`, if any."""
    held = config.stash[HELD]
    return next((held[name] for name in WIDE_FIXTURES if name in fixtures and name in held), None)


def _begin_test_scope(item: pytest.Item, cluster: "Cluster") -> None:
    from klamm_tools.local_cluster.fixture_scopes import begin_function_scope

    item.stash[CLUSTER] = cluster
    item.stash[SCOPE] = cluster.remote.keep(begin_function_scope)


def _hold(request: pytest.FixtureRequest, held: HeldCluster) -> Iterator["Cluster"]:
    """Hold a cluster for the lifetime of `kafka_module` or `kafka_session`."""
    name = str(request.fixturename)
    request.config.stash[HELD][name] = held
    for setups in request.config.stash[SETUPS]:
        setups.extend(_begin_setup(held))
    _begin_test_scope(request.session.stash[TEST], held.cluster)
    yield held.cluster
    del request.config.stash[HELD][name]


@contextmanager
def _borrowed(session: pytest.Session, options: dict[str, Any]) -> Iterator["Cluster"]:
    """Provide a cluster in its initial state, for exclusive use during the block.

    Args:
        options: The marker's arguments. If there are any, a dedicated cluster is started and
            stopped.
    """
    config = session.config
    stash = session.stash
    config.stash[HAS_STARTED] = True
    if port := _port(config):
        if holder := next(iter(config.stash[HELD]), None):
            _fail(
                f"Only one cluster can use port {port}, and {holder} is using it. Make this test "
                f"use {holder} too."
            )
        if options and SHARED in stash:
            stash[SHARED].close()
            del stash[SHARED]
    if options:
        with closing(_start_cluster(config, **options)) as own:
            yield own
        return
    if SHARED not in stash:
        stash[SHARED] = _start_cluster(config)
    from klamm_tools.local_cluster.host.remote import HostEndedError
    from klamm_tools.local_cluster.processes.network import RelayEndedError

    try:
        stash[SHARED].reset()
    except (HostEndedError, RelayEndedError):  # A killed process need not fail all later tests.
        stash[SHARED].close()
        stash[SHARED] = _start_cluster(config)
    cluster = stash[SHARED]
    del stash[SHARED]
    try:
        yield cluster
    finally:
        if stash.setdefault(SHARED, cluster) is not cluster:
            cluster.close()


def _port(config: pytest.Config) -> int:
    """Return the configured port of the first broker, or 0 to use any free port."""
    text = config.getoption("klamm_port") or str(config.getini("klamm_port"))
    if not text.isdecimal() or int(text) > PORT_MAX:
        _fail(
            f"klamm_port and --klamm-port must be a number between 0 and {PORT_MAX}, got {text!r}."
        )
    if int(text) and getattr(config, "workerinput", {}).get("workercount", 1) > 1:
        _fail(
            f"Each pytest-xdist worker has its own cluster, and only one can use port {text}. Run "
            "these tests with -n 0, or on free ports with --klamm-port 0."
        )
    return int(text)


def _start_cluster(pytest_config: pytest.Config, **options: Any) -> "Cluster":
    if not os.path.exists(__file__):
        _fail(
            "A cluster cannot start while the file system is faked, for example by pyfakefs. "
            "Request the Klamm fixture before the fixture `fs`."
        )
    from klamm.common.errors import StartError
    from klamm_tools.sweep.watch import track_reads
    from klamm_tools.testing import Cluster

    if unknown := set(options) - {*NODE_KINDS, "config", "topics", "secure"}:
        raise pytest.UsageError(f"pytest.mark.klamm does not accept {', '.join(sorted(unknown))}")
    controllers, brokers = (
        int(options.get(kind, pytest_config.getini(f"klamm_{kind}"))) for kind in NODE_KINDS
    )
    keys = dict(text.split("=", 1) for text in pytest_config.getini("klamm_config"))
    try:
        cluster = Cluster(
            controllers=controllers,
            brokers=brokers,
            config={**keys, **options.get("config", {})},
            topics=options.get("topics", pytest_config.getini("klamm_topics")),
            secure=bool(options.get("secure")),
            base_port=_port(pytest_config),
        ).start()
    except StartError as error:
        _fail(str(error).replace("base_port", "--klamm-port"))
    track_reads(cluster)
    return cluster


def _fail(message: str) -> NoReturn:
    """End the test with a message, and without a traceback."""
    raise pytest.fail.Exception(message, pytrace=False) from None
