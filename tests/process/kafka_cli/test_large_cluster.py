"""Every command that lists, describes, alters or deletes finishes on a large, distant cluster.

With `-s`, this prints how long each took.
"""

import json
import time
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S
from tests.process.commands import klamm, run_kafka_command
from tests.process.toolchains import kafka_tool, needs_java

pytestmark = pytest.mark.process

LATENCY_MS = 15
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "offsets.topic.num.partitions": "3",
}


class Commands:
    def __init__(self, cluster: Cluster) -> None:
        self._servers = ("--bootstrap-server", cluster.bootstrap_servers)

    def count(self, word: str, line: str, *more: str) -> int:
        """Run a command, which must succeed, and count a word in its output."""
        name, *words = line.split()
        words += (*more, *self._servers)
        if name == "kafka-transactions":  # Its subcommand comes last.
            words = [*self._servers, *words[:-2]]
        began_s = time.monotonic()
        if name.endswith("Command"):
            out = kafka_tool(name, *words)
        else:
            status, out, err = klamm(*words) if name == "klamm" else run_kafka_command(name, *words)
            assert status == 0, out[-1_000:] + err[-1_000:]
        assert "Error" not in out
        print(f"{time.monotonic() - began_s:5.1f} s  {line}")
        return out.replace("topic-level", "").count(word)


def create_topics(cluster: Cluster, count: int) -> list[str]:
    names = [f"topic-{number}" for number in range(count)]
    admin = AdminClient({**cluster.client_settings, "log_level": 0})
    topics = [NewTopic(name, 1, 1) for name in names]
    for future in admin.create_topics(topics, request_timeout=PROCESSES_S).values():
        future.result()
    resources = [ConfigResource("topic", name) for name in names]
    for future in admin.describe_configs(resources, request_timeout=PROCESSES_S).values():
        assert "retention.ms" in future.result()
    return names


def saved(path: Path, text: str) -> str:
    path.write_text(text)
    return str(path)


@pytest.mark.parametrize(
    ("topics", "groups"), [(1_001, 250), pytest.param(5_000, 2_000, marks=pytest.mark.long)]
)
def test_klamms_commands(topics: int, groups: int, tmp_path: Path) -> None:
    with Cluster(config=AUTHORIZER) as cluster:
        names = create_topics(cluster, topics)
        count = Commands(cluster).count
        rows = [{"topic": name, "partition": 0, "offset": 0, "replicas": [1]} for name in names]
        partitions = saved(tmp_path / "partitions.json", json.dumps({"partitions": rows}))
        lines = "".join(f"group-{number},{names[number]},0,0\n" for number in range(groups))
        offsets = saved(tmp_path / "offsets.csv", lines)
        each_group = [f"--group=group-{number}" for number in range(groups)]
        each_acl = [f"--group=secret-{number}" for number in range(topics)]
        with cluster.slow(ms=LATENCY_MS):
            tool = "kafka-consumer-groups"
            reset = f"{tool} --reset-offsets --execute"
            assert count("group-", f"{reset} --from-file", offsets, *each_group) == groups
            for line in (
                f"{tool} --list",
                f"{tool} --describe --all-groups",
                f"{tool} --describe --all-groups --state",
                f"{reset} --all-groups --all-topics --shift-by 0",
                "kafka-groups --list",
                "kafka-configs --describe --entity-type groups",
            ):
                assert count("group-", line) == groups
            assert (
                count("secret-", "kafka-acls --add --allow-principal User:a", *each_acl) == topics
            )
            assert count("secret-", "kafka-acls --list") == topics
            count("", "kafka-acls --remove --force", *each_acl)
            assert count("secret-", "kafka-acls --list") == 0
            elect = "kafka-leader-election --election-type preferred"
            reassign = f"kafka-reassign-partitions --reassignment-json-file {partitions}"
            for line, per_topic in (
                ("kafka-topics --list", 1),
                ("kafka-topics --describe", 2),
                ("kafka-configs --describe --entity-type topics", 1),
                ("kafka-get-offsets", 1),
                ("kafka-transactions find-hanging --broker-id 1", 0),
                (f"kafka-delete-records --offset-json-file {partitions}", 1),
                (
                    f"{elect} --path-to-json-file {partitions}",
                    1,
                ),
                (
                    f"{reassign} --execute --throttle 9999",
                    2,
                ),
                (f"{reassign} --verify", 2),
                ("klamm topics list", 1),
                ("klamm topics describe", 1),
                ("klamm reassign --to 1 --dry-run", 0),
            ):
                assert count("topic-", line) == per_topic * topics, line
            assert count("group-", f"{tool} --delete --all-groups") == groups
            count("", "kafka-topics --alter --partitions 2 --topic topic-.*")
            assert count("topic-", "klamm topics describe") == 2 * topics
            count("", "kafka-topics --delete --topic .*")
            assert count("\n", "kafka-topics --list") == count("__", "kafka-topics --list") == 1


@needs_java
@pytest.mark.long
def test_kafkas_own_tools() -> None:
    with Cluster(config=AUTHORIZER) as cluster:
        topics = len(create_topics(cluster, 5_000))
        count = Commands(cluster).count
        each_group = [f"--group=group-{number}" for number in range(2_000)]
        reset = "--reset-offsets --execute --to-earliest --topic topic-0"
        count("", f"kafka-consumer-groups {reset}", *each_group)
        each_user = [f"--allow-principal=User:user-{number}" for number in range(topics)]
        with cluster.slow(ms=LATENCY_MS):
            count("", "AclCommand --add --group secret", *each_user)
            assert count("user-", "AclCommand --list") == topics
            count("", "AclCommand --remove --force --group secret")
            assert count("user-", "AclCommand --list") == 0
            assert count("topic-", "TopicCommand --describe") == 2 * topics
            assert count("topic-", "ConfigCommand --describe --entity-type topics") == topics
            tool = "consumer.group.ConsumerGroupCommand"
            assert count("group-", f"{tool} --describe --all-groups --state") == len(each_group)
            assert count("group-", f"{tool} --delete --all-groups") == len(each_group)
            count("", "TopicCommand --alter --partitions 2 --topic topic-.*")
            count("", "TopicCommand --delete --topic topic-.*")
            assert count("topic-", "TopicCommand --list") == 0
