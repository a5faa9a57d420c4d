"""The commands that run before a release, in the order in which they run."""

from typing import NamedTuple


class Need(NamedTuple):
    """Something that a row requires, with a shell command that succeeds if it is available."""

    what: str
    check: str


class Row(NamedTuple):
    name: str
    subject: str
    """What it checks or measures, in a few words."""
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
GO_AND_ETCD = Need("Go and etcd", "go version && etcd --version")
NPM = Need("npm", "npm --version")
DOCKER = Need("a Docker engine", "docker info")
KUBERNETES = Need("Helm and a Kubernetes cluster", "helm version && kubectl get nodes")


def _long_tests(selection: str) -> str:
    return f'make test-long PYTEST_ARGS="{selection}"'


def _benchmark(name: str, subject: str, minutes_max: float, module: str, *needs: Need) -> Row:
    return Row(
        name, subject, minutes_max, f"python -m benchmarks.{module}", needs, keeps_output=True
    )


CHECKS = (
    Row(
        "long-unit-tests",
        "unit tests with very large or very many inputs",
        30,
        _long_tests("--ignore tests/sim --ignore tests/process"),
    ),
    Row(
        "long-process-tests",
        "the slowest tests with real nodes and clients",
        90,
        _long_tests("tests/process"),
        (ROOT_USER, KAFKA),
    ),
    Row(
        "planted-bugs",
        "the simulators find each planted bug",
        120,
        _long_tests("tests/sim -k 'planted and not partition_model'"),
    ),
    Row(
        "planted-partition-bugs",
        "the model of a partition finds each planted bug",
        180,
        _long_tests("tests/sim/test_partition_model.py"),
    ),
    Row(
        "flipped-bits",
        "no flipped bit on one disk costs a record",
        180,
        _long_tests("tests/sim -k no_flipped_bit"),
    ),
    Row(
        "late-messages",
        "no late message between brokers breaks a promise",
        120,
        _long_tests("tests/sim -k no_late_message"),
    ),
    Row(
        "exhaustive-searches",
        "all short histories of Raft and of replication",
        120,
        _long_tests("tests/sim -k 'not (planted or no_flipped_bit or no_late_message)'"),
    ),
    Row("simulators", "fresh seeds in all simulators", 80, "make sim SECONDS=3600"),
    Row("fuzzers", "damaged input for every decoder", 60, "make fuzz INPUTS=100000"),
    Row(
        "secure-kills",
        "the tests that kill nodes, with TLS and ACLs",
        30,
        "KLAMM_SECURE=1 pytest -n 2 --dist loadgroup -m kills tests/process",
    ),
    Row(
        "kafka-suite",
        "Apache Kafka's own integration tests",
        120,
        "make client-suites SUITES=kafka ARGS=--anew",
        (MAVEN,),
        keeps_output=True,
    ),
    Row(
        "client-suites",
        "three Python clients' own tests",
        60,
        'make client-suites SUITES="kafka-python aiokafka confluent-kafka"',
    ),
    Row(
        "soak-controllers",
        "real controllers stay linearizable under faults",
        30,
        "python -m tests.process.soak --seconds 600",
        (ROOT_USER,),
    ),
    Row(
        "soak-power",
        "flushed records survive real power cuts",
        30,
        "python -m tests.process.power --seconds 600",
        (ROOT_USER,),
    ),
    Row(
        "soak-cluster",
        "two hours of load and faults: no lost record, and growth within limits",
        135,
        "make soak-cluster SECONDS=7200",
        keeps_output=True,
    ),
    Row("release", "the sdist, the wheel and the image work", 60, "make release", (DOCKER,)),
    # This tests the image that `make release` has built, so the cluster must be able to pull it.
    Row(
        "kubernetes", "the Helm chart on a real cluster", 60, "make test-kubernetes", (KUBERNETES,)
    ),
    Row(
        "yardstick",
        "which bugs in applications the fault injection finds",
        120,
        "python -m benchmarks.yardstick --needed",
        (NPM,),
        keeps_output=True,
    ),
)

BENCHMARKS = (
    _benchmark(
        "compare", "startup, failover and speed beside Apache Kafka", 150, "beside_kafka", KAFKA
    ),
    _benchmark(
        "throughput",
        "batches, groups and transactions beside Apache Kafka",
        80,
        "throughput",
        KAFKA,
    ),
    _benchmark(
        "quorum",
        "the quorum's changes and queries beside etcd and Apache Kafka",
        45,
        "quorum --etcd etcd",
        KAFKA,
        GO_AND_ETCD,
    ),
    _benchmark("queues", "the speed of share groups", 35, "queues", KAFKA),
    _benchmark(
        "moves", "the effect of reassignments on other clients", 30, "moves", KAFKA, ROOT_USER
    ),
    _benchmark(
        "replays",
        "the effect of reading old data on other clients",
        25,
        "replays",
        KAFKA,
        CGROUP_V1,
    ),
    _benchmark("in-tests", "how long a test suite waits for its cluster", 10, "in_tests", KAFKA),
    _benchmark("sizing", "the cores, memory and files that a node needs", 25, "sizing"),
    _benchmark("many-brokers", "a quorum with many brokers", 15, "many_brokers"),
    _benchmark("security", "the cost of TLS and ACLs", 10, "security"),
    _benchmark("function-calls", "function calls for each record", 10, "function_calls"),
    _benchmark(
        "longest-steps-grpc",
        "how long a gRPC call can block a controller",
        15,
        "longest_steps_grpc",
    ),
    _benchmark(
        "longest-steps-kafka",
        "how long a Kafka request can block a broker",
        120,
        "longest_steps_kafka",
    ),
)

ROWS = (*CHECKS, *BENCHMARKS)
