"""The commands that run before a release, in the order in which they run."""

from typing import NamedTuple


class Need(NamedTuple):
    """Something that a row requires, with a shell command that succeeds if it is available."""

    what: str
    check: str


class Row(NamedTuple):
    name: str
    minutes_max: float
    command: str
    """A shell command, which runs in the repository's root with the virtual environment active."""
    needs: tuple[Need, ...] = ()
    keeps_output: bool = False
    """Whether its standard output is committed, because pages quote figures from it."""


ROOT_USER = Need("root", 'test "$(id -u)" = 0')
KAFKA = Need("Java and `make kafka-jars`", "java -version && test -d build/kafka-jars")
CGROUP_V1 = Need("root and the blkio controller of cgroup v1", "test -w /sys/fs/cgroup/blkio")
MAVEN = Need("Maven", "mvn --version")
NPM = Need("npm", "npm --version")
DOCKER = Need("a Docker engine", "docker info")
KUBERNETES = Need("Helm and a Kubernetes cluster", "helm version && kubectl get nodes")


def _long_tests(selection: str) -> str:
    return f'make test-long PYTEST_ARGS="{selection}"'


def _benchmark(name: str, minutes_max: float, module: str, *needs: Need) -> Row:
    return Row(name, minutes_max, f"python -m benchmarks.{module}", needs, keeps_output=True)


CHECKS = (
    Row("long-unit-tests", 30, _long_tests("--ignore tests/sim --ignore tests/process")),
    Row("long-process-tests", 90, _long_tests("tests/process"), (ROOT_USER, KAFKA)),
    Row("planted-bugs", 120, _long_tests("tests/sim -k 'planted and not partition_model'")),
    Row("planted-partition-bugs", 180, _long_tests("tests/sim/test_partition_model.py")),
    Row("flipped-bits", 180, _long_tests("tests/sim -k no_flipped_bit")),
    Row("late-messages", 120, _long_tests("tests/sim -k no_late_message")),
    Row(
        "exhaustive-searches",
        120,
        _long_tests("tests/sim -k 'not (planted or no_flipped_bit or no_late_message)'"),
    ),
    Row("simulators", 30, "make sim"),
    Row("fuzzers", 60, "make fuzz INPUTS=100000"),
    Row("secure-kills", 30, "KLAMM_SECURE=1 pytest -n 2 --dist loadgroup -m kills tests/process"),
    Row(
        "kafka-suite",
        120,
        "make client-suites SUITES=kafka ARGS=--anew",
        (MAVEN,),
        keeps_output=True,
    ),
    Row("client-suites", 60, 'make client-suites SUITES="kafka-python aiokafka confluent-kafka"'),
    Row("soak-controllers", 30, "python -m tests.process.soak --seconds 600", (ROOT_USER,)),
    Row("soak-power", 30, "python -m tests.process.power --seconds 600", (ROOT_USER,)),
    Row("soak-cluster", 135, "make soak-cluster SECONDS=7200", keeps_output=True),
    Row("release", 60, "make release", (DOCKER,)),
    # This tests the image that `make release` has built, so the cluster must be able to pull it.
    Row("kubernetes", 60, "make test-kubernetes", (KUBERNETES,)),
    Row("yardstick", 120, "python -m benchmarks.yardstick --needed", (NPM,), keeps_output=True),
)

BENCHMARKS = (
    _benchmark("compare", 150, "beside_kafka", KAFKA),
    _benchmark("throughput", 80, "throughput", KAFKA),
    _benchmark("queues", 35, "queues", KAFKA),
    _benchmark("moves", 30, "moves", KAFKA, ROOT_USER),
    _benchmark("replays", 25, "replays", KAFKA, CGROUP_V1),
    _benchmark("in-tests", 10, "in_tests", KAFKA),
    _benchmark("sizing", 25, "sizing"),
    _benchmark("many-brokers", 15, "many_brokers"),
    _benchmark("security", 10, "security"),
    _benchmark("function-calls", 10, "function_calls"),
    _benchmark("longest-steps-grpc", 15, "longest_steps_grpc"),
    _benchmark("longest-steps-kafka", 120, "longest_steps_kafka"),
)

ROWS = (*CHECKS, *BENCHMARKS)
