"""What a container runs, for the variables of other images."""

from collections.abc import Mapping
from dataclasses import dataclass, field

import pytest

from klamm.common.errors import StartError
from klamm.config.load import parse_arguments
from klamm.config.sources import from_environment
from klamm_tools import server
from klamm_tools.container.membership import Response
from klamm_tools.container.plan import (
    DEFAULT_CLUSTER_ID,
    NodePlan,
    Plan,
    RunKlammUp,
    UndecidedPlan,
    ZooKeeperPlan,
    node_environment,
    plan,
    plan_zookeeper,
    settings_for_cluster,
)

MOUNTED = "a volume"
READ_ONLY = "a volume of root"


@dataclass
class Container:
    files: Mapping[str, str] = field(default_factory=dict)
    """The text of each file; or MOUNTED or READ_ONLY for a directory."""
    hostname: str = "self"

    def read(self, path: str) -> str | None:
        return self.files.get(path)

    def exists(self, path: str) -> bool:
        return any(name == path or name.startswith(f"{path}/") for name in self.files)

    def secret(self, path: str) -> str:
        return self.files.get(path, "random")

    def is_mounted(self, path: str) -> bool:
        return self.files.get(path) in (MOUNTED, READ_ONLY)

    def can_write(self, directory: str) -> bool:
        return not any(directory.startswith(at) for at in self.files if self.files[at] == READ_ONLY)

    def resolves_to_self(self, host: str) -> bool:
        return host == self.hostname

    def output(self, command: str) -> str | None:
        return command.removeprefix("echo_") if command.startswith("echo_") else None


def pairs(text: str) -> dict[str, str]:
    """`NAME=VALUE …`, with `~` for a space in a value."""
    split = (word.partition("=") for word in text.split())
    return {name: value.replace("~", " ") for name, _, value in split}


def planned(variables: str, files: Mapping[str, str] | None = None, argv: str = "") -> Plan:
    environment = {"KAFKA_KLAMM_HTTP_PORT": "9464", "PATH": "/bin", **pairs(variables)}
    return plan(parse_arguments(argv.split()), environment, Container(files or {}))


def started(node: Plan, *, is_confluents: bool = False) -> dict[str, str]:
    """The settings that the node's processes get, which must be valid."""
    assert isinstance(node, NodePlan)
    settings = node.settings
    if node.connect is not None:
        response = Response(
            cluster_id="found",
            controllers=["self:2888"],
            broker_id=1001,
            is_confluents=is_confluents,
        )
        settings = settings_for_cluster(node, response, "zk:2888")
    received = from_environment(node_environment({}, settings))
    server.commands(received)
    return {given.key: given.text for given in received}


ZK = "KAFKA_ZOOKEEPER_CONNECT=zk:2181"
KRAFT = (
    "KAFKA_PROCESS_ROLES=broker,controller KAFKA_NODE_ID=1 KAFKA_CONTROLLER_QUORUM_VOTERS=1@k:29093"
)
TWO = """KAFKA_ADVERTISED_LISTENERS=IN://k:19092,OUT://localhost:9092
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,OUT:PLAINTEXT"""
SASL = (
    f"{ZK} KAFKA_LISTENERS=PLAINTEXT://:1,SASL_PLAINTEXT://:2 KAFKA_SASL_ENABLED_MECHANISMS=PLAIN"
)
JAAS = "KAFKA_OPTS=-Xmx1g~-Djava.security.auth.login.config=/jaas~-Dx=y"
PLAIN_KEY = "listener.name.sasl_plaintext.plain.sasl.jaas.config"
META = "version=1\ncluster.id=stored\nnode.id=1007\n"
JAAS_FILE = """
Client { x.PlainLoginModule required username="zk"; };
KafkaServer { // ours
  x.ScramLoginModule required;
  x.PlainLoginModule required /* user_old="x" */ user_a="//};";
};
"""

NODES = {
    "one setting": (
        "KAFKA_NUM_PARTITIONS=6",
        {},
        f"""process.roles=broker,controller node.id=1 listeners=PLAINTEXT://:9092,CONTROLLER://:9093
        advertised.listeners=PLAINTEXT://localhost:9092 cluster.id={DEFAULT_CLUSTER_ID}
        log.dirs=/var/lib/klamm group.initial.rebalance.delay.ms=0""",
    ),
    "one node behind another published port": (
        "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:19092",
        {},
        "listeners=PLAINTEXT://:9092,CONTROLLER://:9093",
    ),
    "one node whose port is the controller's": (
        "KAFKA_LISTENERS=PLAINTEXT://:9093 KAFKA_BROKER_ID=7",
        {},
        """listeners=PLAINTEXT://:9093,CONTROLLER://:9094 broker.id=7 node.id=
        controller.quorum.bootstrap.servers=localhost:9094""",
    ),
    "KRaft, derived listeners": (
        f"{KRAFT} {TWO}",
        {},
        "listeners=IN://:19092,OUT://:9092,CONTROLLER://:29093 group.initial.rebalance.delay.ms=",
    ),
    "KRaft, a controller": (
        f"{KRAFT} KAFKA_PROCESS_ROLES=controller",
        {},
        "listeners=CONTROLLER://:29093",
    ),
    "KRaft, with what was left of ZooKeeper": (
        f"{KRAFT} {ZK} ZOOKEEPER_CLIENT_PORT=2181",
        {},
        "process.roles=broker,controller zookeeper.connect=",
    ),
    "padded cluster id": (f"{KRAFT} CLUSTER_ID=abc==", {}, "cluster.id=abc"),
    "a formatted directory knows its cluster": (
        f"{KRAFT} CLUSTER_ID=abc",
        {"/var/lib/klamm/broker/meta.properties": META, "/var/lib/kafka/data": MOUNTED},
        "cluster.id=stored log.dirs=/var/lib/klamm",
    ),
    "a file knows its cluster and directory": (
        "CLUSTER_ID=abc KAFKA_BROKER_ID=2",
        {"/mnt/shared/config/server.properties": "cluster.id=own\nlog.dir=/d\nbroker.id=0"},
        "cluster.id=own log.dir=/d log.dirs= broker.id=2",
    ),
    "Confluent, ZooKeeper": (
        f"{ZK} {TWO} KAFKA_BROKER_ID=0 KAFKA_ZOOKEEPER_SESSION_TIMEOUT_MS=6000 CLUSTER_ID=abc",
        {"/var/lib/kafka": MOUNTED},
        """process.roles=broker node.id=0 cluster.id=found listeners=IN://:19092,OUT://:9092
        controller.quorum.bootstrap.servers=zk:2888,self:2888 log.dirs=/var/lib/kafka/data
        group.initial.rebalance.delay.ms=""",
    ),
    "Bitnami, ZooKeeper": (
        """KAFKA_CFG_ZOOKEEPER_CONNECT=zk ALLOW_PLAINTEXT_LISTENER=yes
        KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://localhost:29092""",
        {"/bitnami": MOUNTED},
        """listeners=PLAINTEXT://:9092 node.id=1001 log.dirs=/bitnami/kafka/data
        group.initial.rebalance.delay.ms=0 offsets.topic.replication.factor=""",
    ),
    "wurstmeister": (
        f"{ZK} KAFKA_ADVERTISED_HOST_NAME=h KAFKA_ADVERTISED_PORT=9094 KAFKA_BROKER_ID=-1",
        {"/kafka": MOUNTED},
        """listeners=PLAINTEXT://:9092 advertised.listeners=PLAINTEXT://h:9094 node.id=1001
        log.dirs=/kafka/kafka-logs group.initial.rebalance.delay.ms=0""",
    ),
    "wurstmeister's commands": (
        f"""{ZK} HOSTNAME_COMMAND=echo_h BROKER_ID_COMMAND=echo_5 RACK_COMMAND=echo_r
        KAFKA_LISTENERS=PLAINTEXT://:1 KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://_{{HOSTNAME_COMMAND}}:1""",
        {},
        "advertised.listeners=PLAINTEXT://h:1 node.id=5 broker.rack=r",
    ),
    "a generated id stays": (ZK, {"/var/lib/klamm/meta.properties": META}, "node.id=1007"),
    "a broker's listener named CONTROLLER": (
        f"""{ZK} KAFKA_LISTENERS=CONTROLLER://:1
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT""",
        {},
        "listeners=CONTROLLER://:1",
    ),
    "the old authorizer": (
        f"{ZK} KAFKA_AUTHORIZER_CLASS_NAME=kafka.security.auth.SimpleAclAuthorizer",
        {},
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    "Confluent's stores": (
        "KAFKA_SSL_KEYSTORE_FILENAME=store KAFKA_SSL_KEY_CREDENTIALS=word",
        {"/etc/kafka/secrets/store": "", "/etc/kafka/secrets/word": "secret\n"},
        "ssl.keystore.location=/etc/kafka/secrets/store ssl.key.password=secret",
    ),
    "Bitnami's stores": (
        f"{ZK} KAFKA_CFG_LISTENERS=SSL://:1 KAFKA_CERTIFICATE_PASSWORD=secret",
        {"/bitnami/kafka/config/certs/kafka.keystore.jks": ""},
        """ssl.truststore.location=/bitnami/kafka/config/certs/kafka.truststore.jks
        ssl.keystore.password=secret ssl.client.auth=required""",
    ),
    "Bitnami's client certificates for one listener": (
        f"{ZK} KAFKA_CFG_LISTENERS=SASL_SSL://:1 KAFKA_TLS_SASL_SSL_CLIENT_AUTH=required",
        {"/bitnami/kafka/config/certs/kafka.keystore.jks": ""},
        "listener.name.sasl_ssl.ssl.client.auth=required",
    ),
    "a JAAS file": (
        f"{SASL} {JAAS}",
        {"/jaas": JAAS_FILE},
        f'{PLAIN_KEY}=x.PlainLoginModule~required~~~user_a="//}};";',
    ),
    "a JAAS file for ZooKeeper alone": (f"{ZK} {JAAS}", {}, "sasl.jaas.config="),
    "KAFKA_CFG_ adds no user to those of a file": (
        f"{SASL} {JAAS} KAFKA_CFG_NUM_PARTITIONS=2",
        {"/jaas": "KafkaServer { x.ScramLoginModule required; };"},
        f"{PLAIN_KEY}=",
    ),
}
"""The variables, the files, and the settings that result; an empty value stands for none."""


@pytest.mark.parametrize(("variables", "files", "expected"), NODES.values(), ids=NODES)
def test_a_node_gets_its_settings(variables: str, files: dict[str, str], expected: str) -> None:
    settings = started(planned(variables, files))
    assert {key: settings.get(key, "") for key in pairs(expected)} == pairs(expected)


def test_zookeeper_connect_turns_on_zookeeper_compatibility() -> None:
    assert started(planned(ZK))["klamm.zookeeper.compatibility"] == "true"


def test_zookeepers_image_shows_whose_defaults_an_ambiguous_broker_has() -> None:
    node = planned(f"{ZK} {TWO} KAFKA_LISTENERS=IN://:19092,OUT://:9092")
    assert started(node)["group.initial.rebalance.delay.ms"] == "0"
    assert "group.initial.rebalance.delay.ms" not in started(node, is_confluents=True)


def test_an_override_of_zookeeper_connect_beats_the_roles_of_kafkas_own_file() -> None:
    file = "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093"
    settings = started(planned("", {"f": file}, "f --override zookeeper.connect=zk"))
    assert (settings["process.roles"], settings.get("controller.quorum.voters")) == ("broker", None)


def test_a_broker_asks_with_its_cluster_path_and_the_controllers_settings() -> None:
    variables = (
        "KAFKA_ZOOKEEPER_CONNECT=a:1,b,[::1]/kafka/ KAFKA_MIN_INSYNC_REPLICAS=2 KAFKA_BROKER_RACK=r"
    )
    node = planned(variables, {"/var/lib/klamm/meta.properties": META})
    assert isinstance(node, NodePlan)
    assert node.connect is not None
    assert node.connect.addresses == (("a", 1), ("b", 2181), ("::1", 2181))
    asked = node.connect.request
    assert (asked.cluster_id, asked.chroot, asked.needs_id) == ("stored", "/kafka", False)
    assert asked.settings == {"min.insync.replicas": "2"}


@pytest.mark.parametrize(("stored", "begins"), [("none", "true"), ("meta.properties", None)])
def test_a_single_controller_begins_only_at_its_first_start(
    stored: str, begins: str | None
) -> None:
    roles = "KAFKA_PROCESS_ROLES=controller KAFKA_NODE_ID=1 KAFKA_CONTROLLER_QUORUM_VOTERS=1@c:9093"
    node = planned(roles, {f"/var/lib/klamm/broker/{stored}": META})
    assert started(node).get("klamm.quorum.begin.alone") == begins


def test_bitnamis_users_exist_for_plain_and_scram() -> None:
    users = "KAFKA_CLIENT_USERS=a,b KAFKA_CLIENT_PASSWORDS=x,y"
    node = planned(f"{ZK} KAFKA_CFG_LISTENERS=PLAINTEXT://:1,SASL_PLAINTEXT://:2 {users}")
    assert isinstance(node, NodePlan)
    assert started(node)[PLAIN_KEY].endswith(' user_a="x" user_b="y";')
    assert "user_user" not in started(node)[PLAIN_KEY]
    assert {(user.mechanism[-3:], user.name, user.password) for user in node.scram_users} == {
        (bits, *user) for bits in ("256", "512") for user in (("a", "x"), ("b", "y"))
    }


@pytest.mark.parametrize(
    ("variables", "stored", "password"),
    [
        ("", None, "random"),
        ("", "earlier", "earlier"),
        ("", "bitnami", "bitnami"),
        ("KAFKA_INTER_BROKER_PASSWORD=own", None, "own"),
        ("KAFKA_CLIENT_USERS=user", None, "x"),
        ("KAFKA_CLIENT_PASSWORDS=", None, "bitnami"),
        ("KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=1@a:9093,2@b:9093", None, "bitnami"),
        ("KAFKA_CFG_PROCESS_ROLES=broker", None, "bitnami"),
    ],
)
def test_a_single_node_with_client_passwords_has_no_default_one(
    variables: str, stored: str | None, password: str
) -> None:
    single = (
        "KAFKA_CFG_NODE_ID=1 KAFKA_CFG_PROCESS_ROLES=controller,broker KAFKA_CLIENT_USERS=a "
        "KAFKA_CLIENT_PASSWORDS=x KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=1@a:9093 "
        "KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092,CONTROLLER://:9093 "
        "KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL=PLAIN"
    )
    files = {"/var/lib/klamm/inter-broker-password": stored} if stored else {}
    node = planned(f"{single} {variables}", files)
    assert isinstance(node, NodePlan)
    assert {user.password for user in node.scram_users if user.name == "user"} == {password}
    assert f' password="{password}" ' in started(node)[PLAIN_KEY]
    assert (node.password_file is not None) == (password in ("random", "earlier"))


def test_only_an_empty_directory_is_formatted() -> None:
    variables = f"{KRAFT} STORAGE_FORMAT_ARGS=--standalone~-S~'a~b'"
    new = planned(variables)
    used = planned(variables, {"/var/lib/klamm/broker/meta.properties": META})
    assert isinstance(new, NodePlan)
    assert isinstance(used, NodePlan)
    assert (new.format_arguments, used.format_arguments) == (("--standalone", "-S", "a b"), ())


def test_several_nodes_in_one_container() -> None:
    chosen = planned("KLAMM_BROKERS=2 KLAMM_HTTP_TOKEN=x")
    assert isinstance(chosen, RunKlammUp)
    assert {"--brokers=2", "--controllers=3", "--http-listen=0.0.0.0:9099"} <= {*chosen.command}
    chosen = planned("KLAMM_BROKERS=2")
    assert isinstance(chosen, RunKlammUp)
    assert {"--no-http", "--announce-brokers"} <= {*chosen.command}


@pytest.mark.parametrize(
    "variables", ["", "TZ=UTC KAFKA_HEAP_OPTS=-Xmx1g ZOOKEEPER_PORT=tcp://a:1"]
)
def test_without_settings_a_container_may_still_become_zookeeper(variables: str) -> None:
    chosen = planned(variables, {"/data": MOUNTED})
    assert isinstance(chosen, UndecidedPlan)
    assert started(chosen.node)["process.roles"] == "broker,controller"
    assert chosen.zookeeper.ensemble.directory == "/data/klamm-controller"


THREE = "3001@a:2888 3002@b:2888 3003@c:2888"
ZOOKEEPERS = {
    "Confluent": (
        "ZOOKEEPER_CLIENT_PORT=32181 KAFKA_OPTS=-Djava.security.auth.login.config=/none",
        {"/var/lib/zookeeper/data": MOUNTED},
        "3001 32181 /var/lib/zookeeper/data 3001@self:2888",
    ),
    "Confluent, three": (
        (
            "ZOOKEEPER_CLIENT_PORT=2182 ZOOKEEPER_SERVER_ID=2 "
            "ZOOKEEPER_SERVERS=a:2888:3888;b:2888:3888;c:2888:3888"
        ),
        {},
        f"3002 2182 /var/lib/klamm {THREE}",
    ),
    "official, three": (
        (
            "ZOO_MY_ID=3 ZOO_SERVERS=server.1=a:2888:3888;2181~server.2=b:2888:3888:participant~"
            "server.3=0.0.0.0:2888:3888;0.0.0.0:2183"
        ),
        {"/data": MOUNTED},
        "3003 2183 /data 3001@a:2888 3002@b:2888 3003@self:2888",
    ),
    "official, a single server on localhost": (
        "ZOO_SERVERS=server.1=localhost:2888:3888;2182",
        {},
        "3001 2182 /var/lib/klamm 3001@self:2888",
    ),
    "official, a file": (
        "",
        {"/conf/zoo.cfg": "dataDir=/d\nserver.1=a:2888:3888\nserver.5=b:1:2", "/d/myid": "5\n"},
        "3005 2181 /d 3001@a:2888 3005@b:1",
    ),
    "Bitnami": (
        "ALLOW_ANONYMOUS_LOGIN=yes",
        {"/bitnami": MOUNTED},
        "3001 2181 /bitnami/zookeeper/data 3001@self:2888",
    ),
    "Bitnami, three": (
        "ZOO_SERVER_ID=1 ZOO_SERVERS=c:2888:3888::3,a:2888:3888::1,b:2888:3888::2",
        {},
        f"3001 2181 /var/lib/klamm {THREE}",
    ),
    "no variables, but data": (
        "",
        {"/var/lib/klamm/klamm-controller/state.json": "{}"},
        "3001 2181 /var/lib/klamm 3001@self:2888",
    ),
    "the env_file of the broker": (
        f"ZOOKEEPER_CLIENT_PORT=2181 KAFKA_ZOOKEEPER_CONNECT=self:2181 {TWO}",
        {},
        "3001 2181 /var/lib/klamm 3001@self:2888",
    ),
}
"""The variables, the files; and the node's id, client port, data directory, and the voters."""


@pytest.mark.parametrize(("variables", "files", "expected"), ZOOKEEPERS.values(), ids=ZOOKEEPERS)
def test_a_controller_takes_zookeepers_place(
    variables: str, files: dict[str, str], expected: str
) -> None:
    chosen = planned(variables, files)
    assert isinstance(chosen, ZooKeeperPlan)
    found = chosen.ensemble
    voters = " ".join(f"{member.node_id}@{member.controller}" for member in found.members)
    directory = found.directory.removesuffix("/klamm-controller")
    assert f"{found.local_member.node_id} {found.client_port} {directory} {voters}" == expected


def test_zookeeper_in_a_brokers_container_ignores_the_brokers_settings() -> None:
    machine = Container({"zk.properties": "clientPort=2182\ndataDir=/tmp/zk"})
    chosen = plan_zookeeper("zk.properties", pairs(f"{ZK} {TWO} KAFKA_BROKER_ID=1"), machine)
    assert (chosen.ensemble.client_port, chosen.settings) == (2182, ())


BAD = [
    ("KAFKA_ZOOKEEPER_CONNECT=zk:port", {}, "KAFKA_ZOOKEEPER_CONNECT.*as HOST:PORT"),
    (f"{ZK} KAFKA_ZOOKEEPER_SSL_CLIENT_ENABLE=true", {}, "SSL_CLIENT_ENABLE.*remove the setting"),
    (f"{ZK} KAFKA_ADVERTISED_PORT=x", {}, "KAFKA_ADVERTISED_PORT.*such as 9092"),
    (f"{ZK} KAFKA_ADVERTISED_LISTENERS=A://a:1,B://b:1", {}, "ADVERTISED_LISTENERS.*its own port"),
    (f"{ZK} HOSTNAME_COMMAND=route", {}, "HOSTNAME_COMMAND fails.*put its result"),
    ("KAFKA_SSL_KEY_CREDENTIALS=word", {}, "KAFKA_SSL_KEY_CREDENTIALS.*KAFKA_SSL_KEY_PASSWORD"),
    (f"{SASL} {JAAS}", {}, "KAFKA_OPTS refers to the JAAS file /jaas: mount"),
    (f"{SASL} {JAAS}", {"/jaas": "Client {};"}, "/jaas has no login module.*add KafkaServer"),
    (f"{SASL} KAFKA_CFG_X=1 KAFKA_CLIENT_USERS=a,b", {}, "KAFKA_CLIENT_USERS.*one password"),
    (f"{ZK} KAFKA_CFG_LISTENERS=SSL://:1", {}, "mount kafka.keystore.jks"),
    (f"{KRAFT} STORAGE_FORMAT_ARGS='", {}, "STORAGE_FORMAT_ARGS.*such as --standalone"),
    ("KLAMM_BROKERS=many", {}, "KLAMM_BROKERS.*must be a number"),
    (ZK, {"/var/lib/kafka/data": READ_ONLY}, "/var/lib/kafka/data.*user: root"),
    (
        ZK,
        {"/kafka/kafka-logs/meta.properties": "#\nversion=0"},
        "data from Apache Kafka.*empty volume",
    ),
    ("ZOO_MY_ID=1", {"/data": READ_ONLY}, "/data.*user: root"),
    ("ZOOKEEPER_CLIENT_PORT=70000", {}, "ZOOKEEPER_CLIENT_PORT.*such as 2181"),
    ("ZOOKEEPER_SECURE_CLIENT_PORT=2182", {}, "SECURE_CLIENT_PORT.*2181 instead"),
    ("ZOO_SERVERS=a:2888:3888:observer", {}, "ZOO_SERVERS.*HOST:2888:3888"),
    ("ZOOKEEPER_SERVERS=a:1:2;b:1:2", {}, "set ZOOKEEPER_SERVER_ID.*one of 1, 2"),
    ("ZOO_SERVER_ID=3 ZOO_SERVERS=a:1:2,b:1:2", {}, "set ZOO_SERVER_ID.*one of 1, 2"),
]


@pytest.mark.parametrize(("variables", "files", "said"), BAD)
def test_bad_input_gets_one_sentence(variables: str, files: dict[str, str], said: str) -> None:
    with pytest.raises(StartError, match=said) as refused:
        planned(variables, files)
    assert ". " not in str(refused.value)


def test_an_invalid_value_is_reported_with_the_variable_that_the_user_wrote() -> None:
    node = planned(f"{KRAFT} KAFKA_CFG_NUM_PARTITIONS=many KAFKA_ADVERTISED_LISTENERS=IN://k:1")
    assert isinstance(node, NodePlan)
    with pytest.raises(StartError, match=r"(?s)KAFKA_CFG_NUM_P.*derived from KAFKA_ADVERTISED_L"):
        server.commands(node.settings)
