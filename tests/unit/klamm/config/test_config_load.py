"""The configuration from files, environment variables and arguments, and its error messages."""

from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.listeners import Listener
from klamm.config.load import Arguments, load_broker, load_controller, parse_arguments
from klamm.config.sources import key_of_variable

BROKER = ("node.id=1", "cluster.id=c", "controller.quorum.voters=1@h:9093")


def problems(*overrides: str, environment: dict[str, str] | None = None) -> list[str]:
    """The errors for these settings of an otherwise valid broker."""
    with pytest.raises(StartError) as caught:
        load_broker(Arguments(overrides=(*BROKER, *overrides)), environment or {})
    return str(caught.value).splitlines()[1:]


def test_overrides_count_more_than_the_environment_and_this_more_than_the_file(
    tmp_path: Path,
) -> None:
    file = tmp_path / "server.properties"
    file.write_text("num.partitions=1\nlog.dirs=/file\nbroker.rack=file\nnode.id=7\n")
    environment = {"KAFKA_LOG_DIRS": "/environment", "KAFKA_BROKER_RACK": "environment"}
    arguments = Arguments(file, (*BROKER, "broker.rack=override"))
    config = load_broker(arguments, environment)
    assert config.num_partitions == 1
    assert config.log_dirs == ("/environment",)
    assert config.broker_rack == "override"


def test_all_problems_are_reported_together_with_their_sources(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text("# mine\nnum.partitions=0\nnum.partition=3\nlisteners=PLAINTEXT:9092\n")
    environment = {"KAFKA_NODE_ID": "minus one", "KAFKA_UNCLEAN_LEADER_ELECTION_ENABLE": "yes"}
    with pytest.raises(StartError) as caught:
        load_broker(Arguments(file), environment)
    assert (
        str(caught.value)
        == """\
The broker cannot start: 7 problems in its configuration.
  num.partition=3 (server.properties:3): unknown key. Did you mean num.partitions?
  node.id=minus one (KAFKA_NODE_ID in the environment): must be an integer from 0 to 2147483647.
  num.partitions=0 (server.properties:2): must be an integer from 1 to 2147483647.
  unclean.leader.election.enable=yes (KAFKA_UNCLEAN_LEADER_ELECTION_ENABLE in the environment): \
must be true or false.
  cluster.id is required: 1 to 64 characters from [A-Za-z0-9_-], the same on all nodes. \
Set CLUSTER_ID, or --override cluster.id=…; `kafka-storage random-uuid` generates one.
  controller.quorum.voters (ID@HOST:PORT,…) or controller.quorum.bootstrap.servers \
(HOST:PORT,…) is required to find the controllers.
  listeners=PLAINTEXT:9092 (server.properties:4): must be a list of NAME://HOST:PORT, \
got 'PLAINTEXT:9092'."""
    )


@pytest.mark.parametrize(
    ("override", "sentence"),
    [
        # Ranges and types.
        ("min.insync.replicas=0", "must be an integer from 1"),
        ("log.segment.bytes=1048575", "must be an integer from 1048576"),
        ("log.cleaner.min.cleanable.ratio=1.5", "must be a number from 0 to 1"),
        ("log.cleaner.min.cleanable.ratio=nan", "must be a number from 0 to 1"),
        ("auto.create.topics.enable=1", "must be true or false"),
        ("compression.type=rar", "must be one of uncompressed, zstd, lz4"),
        ("klamm.http.port=65536", "must be an integer from 0 to 65535"),
        ("node.id=1.0", "must be an integer"),
        # Several keys together.
        ("process.roles=controller", "this process is a broker"),
        ("listeners=CONTROLLER://:9093", "has only controller listeners (CONTROLLER)"),
        ("cluster.id=a b", "must be 1 to 64 characters from [A-Za-z0-9_-]"),
        ("inter.broker.listener.name=OTHER", "is not in listeners"),
        (
            "advertised.listeners=PLAINTEXT://0.0.0.0:1",
            "other nodes and clients cannot connect to PLAINTEXT://0.0.0.0:1",
        ),
        ("advertised.listeners=SSL://h:1", "SSL is not in listeners"),
        ("controller.quorum.bootstrap.servers=h", "must be HOST:PORT"),
        # Features that Klamm lacks, and on which somebody might rely.
        ("sasl.enabled.mechanisms=GSSAPI", "must be a comma-separated list of PLAIN"),
        ("sasl.kerberos.service.name=kafka", "does not support GSSAPI yet"),
        ("authorizer.class.name=x", "must be one of org.apache.kafka.metadata.authorizer.S"),
        ("listener.name.plaintext.num.partitions=2", "only security keys"),
        ("zookeeper.connect=z:2181", "Klamm does not use ZooKeeper"),
        ("broker.id=2", "node.id is 1"),
        ("broker.rack=${env:RACK}", "does not support config providers yet"),
        ("create.topic.policy.class.name=x.Y", "does not support policies yet"),
        ("nonsense", "(--override without =): unknown key"),
    ],
)
def test_the_message_for_each_invalid_broker_setting(override: str, sentence: str) -> None:
    said = problems(override)
    assert len(said) == 1
    assert override.partition("=")[0] in said[0]
    assert sentence in said[0]


def test_no_connections_per_address_need_an_override() -> None:
    (found,) = problems("max.connections.per.ip=0")
    assert "can be set to zero only if max.connections.per.ip.overrides" in found


def test_connection_limits_by_address() -> None:
    key = "max.connections.per.ip.overrides"
    given = (*BROKER, f"{key}=10.0.0.1:5, [0:0::1]:7,::2:8")
    config = load_broker(Arguments(overrides=given), {})
    assert config.dynamic.max_connections_per_ip_overrides == {"10.0.0.1": 5, "::1": 7, "::2": 8}
    for wrong in ("10.0.0.1", "db.example:5", "10.0.0.1:many", "10.0.0.1:-1"):
        (found,) = problems(f"{key}=10.0.0.2:5,{wrong}")
        assert f"must be a list of ADDRESS:CONNECTIONS, got {wrong!r}" in found


def test_an_empty_variable_counts_as_missing() -> None:
    config = load_broker(Arguments(overrides=BROKER), {"KAFKA_BROKER_RACK": ""})
    assert config.broker_rack is None


def test_keys_without_effect_are_accepted_and_named() -> None:
    config = BrokerConfig.for_tests(num_io_threads="8")
    assert config.settings.ineffective() == ("num.io.threads",)


def test_the_listeners_of_kafkas_example_with_separate_controllers() -> None:
    config = load_broker(
        Arguments(overrides=BROKER),
        {
            "KAFKA_LISTENERS": "PLAINTEXT://:19092,PLAINTEXT_HOST://:9092",
            "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://b:19092,PLAINTEXT_HOST://localhost:29092",
            "KAFKA_INTER_BROKER_LISTENER_NAME": "PLAINTEXT",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,"
            "PLAINTEXT_HOST:PLAINTEXT",
        },
    )
    assert [str(listener) for listener in config.listeners] == [
        "PLAINTEXT://:19092",
        "PLAINTEXT_HOST://:9092",
    ]
    assert config.advertised_listeners[1] == Listener(
        name="PLAINTEXT_HOST", host="localhost", port=29092
    )
    assert config.inter_broker_listener_name == "PLAINTEXT"


def test_an_empty_host_is_advertised_as_the_machines_name() -> None:
    config = BrokerConfig.for_tests(listeners="PLAINTEXT://:9092")
    assert config.advertised_listeners[0].host


def test_a_brokers_bootstrap_servers_are_the_voters_by_default() -> None:
    config = BrokerConfig.for_tests(controller_quorum_voters="2@b:2,1@a:1")
    assert config.controller_quorum_bootstrap_servers == ("a:1", "b:2")
    named = BrokerConfig.for_tests(controller_quorum_bootstrap_servers="c:3")
    assert named.controller_quorum_bootstrap_servers == ("c:3",)


def test_the_configuration_of_a_controller() -> None:
    config = ControllerConfig.for_tests(node_id="2", log_dirs="/data,/other")
    assert config.listener == Listener(name="CONTROLLER", host="127.0.0.1", port=0)
    assert config.metadata_log_dir == "/data"
    assert config.controller_quorum_election_timeout_ms == 1_000


@pytest.mark.parametrize(
    ("keys", "sentence"),
    [
        ({"node_id": "9"}, "does not include this node, node.id=9"),
        ({"listeners": "PLAINTEXT://:1"}, "has no controller listener (CONTROLLER)"),
        ({"controller_quorum_voters": ""}, "controller.quorum.voters is required"),
    ],
)
def test_the_message_for_each_invalid_controller_setting(
    keys: dict[str, str], sentence: str
) -> None:
    with pytest.raises(StartError) as caught:
        ControllerConfig.for_tests(**keys)
    assert sentence in str(caught.value)


def test_brokers_and_controllers_can_share_a_file(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text(
        "node.id=1\ncluster.id=c\ncontroller.quorum.voters=1@h:9093\n"
        "broker.session.timeout.ms=9001\nbroker.heartbeat.interval.ms=2001\n"
    )
    assert load_broker(Arguments(file), {}).broker_heartbeat_interval_ms == 2_001
    assert load_controller(Arguments(file), {}).broker_session_timeout_ms == 9_001


def test_the_fast_profile_changes_only_defaults() -> None:
    fast = ControllerConfig.for_tests(klamm_profile="fast", broker_session_timeout_ms="4000")
    assert fast.controller_quorum_election_timeout_ms == 300
    assert fast.broker_session_timeout_ms == 4_000


@pytest.mark.parametrize(
    ("keys", "retention_ms"),
    [
        ({}, 604_800_000),
        ({"log_retention_hours": "1"}, 3_600_000),
        ({"log_retention_hours": "1", "log_retention_minutes": "1"}, 60_000),
        ({"log_retention_hours": "1", "log_retention_ms": "5"}, 5),
        ({"log_retention_hours": "-1"}, -1),
    ],
)
def test_the_key_with_the_smallest_unit_counts(keys: dict[str, str], retention_ms: int) -> None:
    assert BrokerConfig.for_tests(**keys).topic_defaults.retention_ms == retention_ms


def test_unreadable_files_are_reported(tmp_path: Path) -> None:
    with pytest.raises(StartError, match=r"Cannot read the configuration .*: No such file"):
        load_broker(Arguments(tmp_path / "none"), {})
    with pytest.raises(StartError, match="Is a directory"):
        load_broker(Arguments(tmp_path), {})
    (tmp_path / "large").write_bytes(b"#" * 1_048_577)
    with pytest.raises(StartError, match="larger than 1,048,576 bytes"):
        load_broker(Arguments(tmp_path / "large"), {})


@pytest.mark.parametrize(
    "data",
    ["\ufeff# mine\nnode.id=7".encode(), "\ufeffnode.id=7".encode(), b"# Gr\xf6\xdfe\nnode.id=7"],
)
def test_files_from_other_systems_can_be_read(tmp_path: Path, data: bytes) -> None:
    """With a byte-order mark, or in Latin-1 as Java writes them."""
    (tmp_path / "file").write_bytes(data)
    config = load_broker(Arguments(tmp_path / "file", BROKER[1:]), {})
    assert config.node_id == 7


@pytest.mark.parametrize(
    "override",
    [
        "connections.max.idle.ms=-1",
        "advertised.listeners=PLAINTEXT://:9092",
        "advertised.listeners=PLAINTEXT://a:9092,CONTROLLER://a:9093",
        "advertised.listeners=PLAINTEXT://a:9093,CONTROLLER://a:9093",
        "broker.id=1",
        "ssl.endpoint.identification.algorithm=",
        "sasl.enabled.mechanisms=",
        "authorizer.class.name=",
        "log.retention.hours=-1",
        "auto.create.topics.enable=True",
        "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
        "group.share.session.timeout.ms=45000",
    ],
)
def test_unusual_notations_that_kafka_accepts(override: str) -> None:
    load_broker(Arguments(overrides=(*BROKER, override)), {})


def test_variables_for_other_programs_are_ignored_and_named() -> None:
    config = load_broker(
        Arguments(overrides=BROKER), {"KAFKA_PORT": "9092", "KAFKA_NUM_IO_THREADS": "8"}
    )
    assert config.settings.ineffective() == ("num.io.threads", "port")
    (said,) = problems(environment={"KAFKA_NUM_PARTITION": "3"})
    assert "Did you mean num.partitions?" in said


@pytest.mark.parametrize(
    "variable",
    [
        "KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR=1",
        "KAFKA_SASL_MECHANISM=PLAIN",
        "KAFKA_REPLICATION_FACTOR=3",
        "KAFKA_LOG_LEVEL=INFO",
        "KAFKA_GROUP_COORDINATOR_NEW_ENABLE=true",
        "KAFKA_REMOTE_LOG_STORAGE_SYSTEM_ENABLE=false",
        "KAFKA_REMOTE_LOG_READER_THREADS=10",
    ],
)
def test_variables_for_other_programs_may_be_similar_to_keys(variable: str) -> None:
    """Those of Confluent's image, of clients that share the file with variables, and of Kafka 3."""
    name, _, value = variable.partition("=")
    config = load_broker(Arguments(overrides=BROKER), {name: value})
    assert key_of_variable(name) in config.settings.ineffective()


def test_tiered_storage_is_refused() -> None:
    (said,) = problems(environment={"KAFKA_REMOTE_LOG_STORAGE_SYSTEM_ENABLE": "true"})
    assert "does not support tiered storage" in said


def test_the_command_line() -> None:
    arguments = parse_arguments(["f.properties", "--override", "a=1", "--override=b=2"])
    assert arguments == Arguments(Path("f.properties"), ("a=1", "b=2"))
    with pytest.raises(SystemExit):
        parse_arguments(["--unknown"])


@pytest.mark.parametrize(
    "line",
    [
        "ssl.keystore.pasword=geheim",
        "ssl.key.pass=geheim",
        'sasl.jas.config=x required user_a="geheim";',
        'sasl.jaas.config=x required user_a="geheim" user_b="${file:/b:b}";',
    ],
)
def test_messages_contain_no_passwords(line: str) -> None:
    """Also if the password belongs to another key."""
    said = "\n".join(problems(line))
    assert f"{line.partition('=')[0]}=[hidden]" in said
    assert "geheim" not in said


@pytest.mark.parametrize(
    ("formatted", "used"), [((), ""), (("broker", "controller"), "broker"), (("", "broker"), "")]
)
def test_a_node_that_gives_up_a_role_keeps_the_data_of_the_other(
    tmp_path: Path, formatted: tuple[str, ...], used: str
) -> None:
    for name in formatted:
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / "meta.properties").touch()
    overrides = (*BROKER, "process.roles=broker", f"log.dirs={tmp_path}")
    config = load_broker(Arguments(overrides=overrides), {})
    assert config.settings.members("log.dirs") == (str(tmp_path / used),)
