"""Runs the own tests of Kafka's Python clients.

They come from GitHub and run with the release from PyPI, both kept in `build/client-suites`, on a
cluster of Klamm, or on what `BOOTSTRAP=HOST:PORT` names: one broker with the id 1 and the keys of
`CONFIG`.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from venv import EnvBuilder

from klamm_tools.testing import Cluster

WORK = Path("build/client-suites").resolve()

CONFIG = {
    "num.partitions": "2",
    "group.min.session.timeout.ms": "1000",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
"""The configuration of the brokers that the suites normally start themselves."""

TOOLS = ("pytest", "pytest-asyncio", "pytest-timeout", "pytest-rerunfailures")
TRIES_AGAIN = 2
"""Some of the tests sometimes fail with Apache Kafka, too."""
RETRY_DELAY_S = 12
"""Longer than aiokafka's session timeout, because a static member does not leave its group when it
is closed. Until its session expires, the next try would inherit its assignment."""
TEST_S = 120

OTHER_ID = "asks the broker whose id is 0, and here it is 1"
OWN_BROKER = "starts a broker of its own"


@dataclass(frozen=True, kw_only=True)
class Suite:
    repository: str
    tag: str
    packages: tuple[str, ...]
    """The release with this tag, and the packages that its tests import."""
    tests: tuple[str, ...]
    environment: Mapping[str, str]
    """Environment variables. `{bootstrap}` is replaced by the cluster's HOST:PORT."""
    left_out: Mapping[str, str]
    """Prefixes of the ids of tests that are skipped, with their reasons."""
    fixtures: str = ""
    """Code that is added to `tests/conftest.py`."""


_AIOKAFKA_FIXTURES = '''

@pytest.fixture(scope="class")
def setup_test_class(request, loop):
    """In place of theirs, which starts a container."""
    cls, address = request.cls, os.environ["BOOTSTRAP"]
    cls.loop, cls.hosts, cls.kafka_version = loop, [address], "4.3.0"
    cls.kafka_host, port = address.split(":")
    cls.kafka_port = int(port)
'''

_KAFKA_PYTHON_ADMIN = "test/integration/test_admin_integration.py::test_"
_AIOKAFKA_TESTS = (
    "admin client conn consumer coordinator fetcher pep492 producer sender"
    " transactional_consumer transactional_producer"
)

SUITES = {
    "kafka-python": Suite(
        repository="dpkp/kafka-python",
        tag="3.0.11",
        packages=("kafka-python==3.0.11", "py", "lz4", "zstandard"),
        tests=("test/integration",),
        environment={
            "KAFKA_URI": "kafka://{bootstrap}",
            "KAFKA_VERSION": "4.3",
            "KAFKA_ROOT": ".",
        },
        left_out={
            "test/integration/test_ssl_integration.py": OWN_BROKER,
            _KAFKA_PYTHON_ADMIN + "create_partitions": OTHER_ID,
            _KAFKA_PYTHON_ADMIN + "describe_configs_broker_resource_returns_configs": (
                "wants advertised.listeners to be set"
            ),
        },
    ),
    "aiokafka": Suite(
        repository="aio-libs/aiokafka",
        tag="v0.14.0",
        packages=("aiokafka==0.14.0", "async-timeout", "cramjam", "docker", "pytest-mock"),
        tests=tuple(f"tests/test_{word}.py" for word in _AIOKAFKA_TESTS.split()),
        environment={"BOOTSTRAP": "{bootstrap}", "AIOKAFKA_NO_EXTENSIONS": "1"},
        left_out={
            "tests/test_consumer.py::TestConsumerIntegration::test_ssl_consume": OWN_BROKER,
            "tests/test_producer.py::TestKafkaProducerIntegration::test_producer_ssl": OWN_BROKER,
            "tests/test_sender.py::TestSender::test_sender__handler_base_do": OTHER_ID,
        },
        fixtures=_AIOKAFKA_FIXTURES,
    ),
    "confluent-kafka": Suite(
        repository="confluentinc/confluent-kafka-python",
        tag="v2.15.0",
        packages=("confluent-kafka[avro,json,protobuf,schemaregistry]==2.15.0", "trivup"),
        tests=tuple(f"tests/integration/{name}" for name in ("admin", "consumer", "producer")),
        environment={"BROKERS": "{bootstrap}"},
        left_out={"tests/integration/admin/test_describe_operations.py": OWN_BROKER},
    ),
}


def fetched(name: str, suite: Suite) -> tuple[Path, Path]:
    """Their sources, and a Python that has the release; made once."""
    sources = WORK / f"{name}-{suite.tag}"
    environment = WORK / f"{name}-{suite.tag}.venv"
    python = environment / "bin/python"
    done = environment / "done"
    if not done.exists():
        subprocess.run(("rm", "-rf", sources), check=True)
        clone = ("git", "-c", "advice.detachedHead=false", "clone", "-q", "--depth", "1")
        address = f"https://github.com/{suite.repository}"
        subprocess.run((*clone, "--branch", suite.tag, address, sources), check=True)
        if suite.fixtures:
            with (sources / "tests/conftest.py").open("a") as conftest:
                conftest.write(suite.fixtures)
        EnvBuilder(with_pip=True, clear=True).create(environment)
        install = (python, "-m", "pip", "install", "-q", "--prefer-binary")
        subprocess.run((*install, *TOOLS, *suite.packages), check=True)
        done.touch()
    return sources, python


def passes(name: str, suite: Suite, bootstrap: str) -> bool:
    sources, python = fetched(name, suite)
    left_out = (f"{test}: {why}" for test, why in suite.left_out.items())
    print(f"\n{name} {suite.tag}; left out:", *left_out, sep="\n  ", flush=True)
    command = (python, "-m", "pytest", "-q", "--tb=short", "--show-capture=no", "-W", "ignore")
    limits = ("--timeout", str(TEST_S), "--reruns", str(TRIES_AGAIN))
    retries = ("--reruns-delay", str(RETRY_DELAY_S), "--rerun-show-tracebacks")
    without = (f"--deselect={test}" for test in suite.left_out)
    told = {key: value.format(bootstrap=bootstrap) for key, value in suite.environment.items()}
    run = subprocess.run(
        (*command, *limits, *retries, *without, *suite.tests),
        cwd=sources,
        env={**os.environ, **told},
    )
    return run.returncode == 0


def failing(names: Sequence[str]) -> list[str]:
    """Run these suites, and return the names of those that fail."""
    if not names:
        return []
    with ExitStack() as stack:
        given = os.environ.get("BOOTSTRAP")
        bootstrap = given or stack.enter_context(Cluster(config=CONFIG)).bootstrap_servers
        return [name for name in names if not passes(name, SUITES[name], bootstrap)]
