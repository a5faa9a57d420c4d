"""Lets a commit's nodes write golden data directories, and starts a cluster on them.

Each sample in tests/golden/data is named after the commit that wrote it, and is never rewritten.

    topic       offsets
    plain       0 "deleted", before the log's start; 1 "one"; 2 "two"; 3 "three"
    packed      0 "zipped", with a header; 1 a tombstone; both in one gzip batch
    compacted   0 "old", removed by compaction; 1 "new", with the same key; 2 "last"
    idempotent  0 "once", of an idempotent producer
    trimmed     none; the segment with two records of an idempotent producer is gone
    payments    0 "committed"; 2 "aborted"; 4 "open", each in a transaction of that name;
                5 "after", in none

The groups `classic` and `consumer` use these protocols. Each has a member, and has committed offset
2 of `plain`. The share group `share` has accepted "one" and "three", and released "two". Each
transaction has also sent an offset of `plain` for a group with its name. The group `expiring` has
committed offset 3 with metadata and a retention time, which is stored in another record version.

The metadata also has an ACL, a SCRAM user, a quota, a broker config and a deleted topic. The
controller has written a snapshot that includes them, and more records after it.

tests/process/operations/test_stored_data.py checks all of this.
"""

import json
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from functools import partial
from pathlib import Path
from uuid import UUID

from confluent_kafka import AcknowledgeType, Consumer, Producer, ShareConsumer, TopicPartition

from broker.boot_id import boot_id
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.layout import NodeLayout
from tests.baseline import shifted_clock
from tests.baseline.source import ROOT, data_directory, format_with, with_source
from tests.deadline import PROCESSES_S, until
from tests.process.commands import kafka_command
from tests.process.raw_broker import RawBroker
from tests.process.running import Running, running
from tests.process.share_scenario import take

SAMPLES = ROOT / "tests" / "golden" / "data"

BROKER = "broker-1"
CONTROLLER = "controller-1"

WRITTEN_MS = 1_700_000_000_000
"""The time on the nodes' clocks when they begin to write the directories."""
READ_MS = WRITTEN_MS + 5 * 60_000
TIMEOUT_MS = 15 * 60_000
"""Of the transactions and of the groups' members: none of them expires during a test."""

SETTINGS = {
    "cluster.id": "5L6g3nShT-eMCtK--X86sw",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "group.consumer.session.timeout.ms": str(TIMEOUT_MS),
    "group.consumer.max.session.timeout.ms": str(TIMEOUT_MS),
    "log.cleaner.backoff.ms": "200",
    "log.retention.check.interval.ms": "200",
    "metadata.max.idle.interval.ms": "0",  # Keeps the metadata log short.
    "metadata.log.max.record.bytes.between.snapshots": "3500",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}


def running_on_sample(sample: Path, directory: Path) -> AbstractContextManager[Running]:
    """Run this version's controller and broker on copies of a sample's data directories."""

    def copy_disks(cluster: LocalCluster) -> None:
        for node in (CONTROLLER, BROKER):
            shutil.rmtree(data_directory(cluster, node), ignore_errors=True)
            shutil.copytree(sample / node, data_directory(cluster, node))

    return _running(directory, ROOT, READ_MS, copy_disks)


def write_sample(source: Path, directory: Path, sample: Path) -> None:
    """Run the nodes of `source` in `directory`, and copy their data to `sample`. Both directories
    must be new."""
    with _running(directory, source, WRITTEN_MS, partial(format_with, source)) as cluster:
        _write_metadata(cluster)
        _write_records(cluster)
        _write_groups(cluster)
        _write_share_group(cluster)
        _write_transactions(cluster)
        for node in (BROKER, CONTROLLER):
            cluster.stop(node)
            data = data_directory(cluster.cluster, node)
            shutil.copytree(data, sample / node, ignore=shutil.ignore_patterns(".lock"))
    # Keep this machine's id out of the repository. Every reader then sees a reboot.
    boot_file = sample / BROKER / "boot-id"
    boot_file.write_text(boot_file.read_text().replace(boot_id(), str(UUID(int=0))))


def group_member(cluster: Running, protocol: str) -> Consumer:
    """The member of the group that is named like its protocol. It is static, so it stays in the
    group when it is closed."""
    settings = {
        **cluster.client_settings,
        "group.id": protocol,
        "group.protocol": protocol,
        "group.instance.id": "static",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": "false",
    }
    if protocol == "classic":
        settings["session.timeout.ms"] = str(TIMEOUT_MS)
        settings["max.poll.interval.ms"] = str(TIMEOUT_MS)
    consumer = Consumer(settings)
    consumer.subscribe(["plain"])
    return consumer


def share_member(cluster: Running) -> ShareConsumer:
    settings = {"group.id": "share", "share.acknowledgement.mode": "explicit"}
    consumer = ShareConsumer({**cluster.client_settings, **settings})
    consumer.subscribe(["plain"])
    return consumer


def _running(
    directory: Path, source: Path, now_ms: int, prepare: Callable[[LocalCluster], None]
) -> AbstractContextManager[Running]:
    shift_ms = now_ms - time.time_ns() // 1_000_000

    def command(node: NodeLayout, properties: Path) -> Sequence[str]:
        script = (sys.executable, "-P", shifted_clock.__file__, str(shift_ms))
        return with_source(source, (*script, node.kind.value, str(properties), "--end-with-stdin"))

    return running(directory, SETTINGS, prepare, command, brokers=1, controllers=1, secure=False)


def _send(
    producer: Producer, topic: str, value: str | None, key: str = "key", later_ms: int = 0
) -> None:
    producer.produce(topic, value, key, timestamp=WRITTEN_MS + later_ms)
    assert producer.flush(PROCESSES_S) == 0


def _write_metadata(cluster: Running) -> None:
    server = cluster.command_options()
    acl = ("--allow-principal", "User:alice", "--operation", "Read", "--topic", "plain")
    kafka_command("kafka-acls", *server, "--add", *acl)
    for config, entity in (
        ("SCRAM-SHA-256=[iterations=4096,password=secret]", ("--user", "alice")),
        ("producer_byte_rate=1024", ("--user", "alice")),
        ("log.retention.ms=86400000", ("--broker-defaults",)),
    ):
        kafka_command("kafka-configs", *server, "--alter", "--add-config", config, *entity)
    cluster.create_topic("deleted")
    cluster.delete_topics("deleted")


def _write_records(cluster: Running) -> None:
    producer = Producer(cluster.client_settings)
    cluster.create_topic("plain")
    for value in ("deleted", "one", "two", "three"):
        _send(producer, "plain", value)
    _delete_records(cluster, "plain", before=1)

    cluster.create_topic("packed")
    packer = Producer({**cluster.client_settings, "compression.type": "gzip", "linger.ms": 10_000})
    packer.list_topics("packed", PROCESSES_S)  # Otherwise the records may end up in two batches.
    padding = bytes(200)  # The client compresses a batch only if that shrinks it.
    packer.produce("packed", "zipped", "key", timestamp=WRITTEN_MS, headers={"padding": padding})
    _send(packer, "packed", None, later_ms=1)

    cluster.create_topic("compacted", cleanup_policy="compact", segment_ms=TIMEOUT_MS)
    _send(producer, "compacted", "old")
    _send(producer, "compacted", "new")
    _send(producer, "compacted", "last", key="other", later_ms=TIMEOUT_MS + 1)  # A new segment.
    until(lambda: "old" not in cluster.records("compacted"), "the compaction")

    producer = Producer({**cluster.client_settings, "enable.idempotence": True})
    cluster.create_topic("idempotent")
    _send(producer, "idempotent", "once")

    cluster.create_topic("trimmed")
    for value in ("one", "two"):
        _send(producer, "trimmed", value)
    _delete_records(cluster, "trimmed", before=2)
    segment = data_directory(cluster.cluster, BROKER) / "trimmed-0" / f"{0:020}.log"
    until(lambda: not segment.exists(), "the segment to be deleted")


def _delete_records(cluster: Running, topic: str, before: int) -> None:
    offsets = cluster.directory / "delete.json"
    partition = {"topic": topic, "partition": 0, "offset": before}
    offsets.write_text(json.dumps({"version": 1, "partitions": [partition]}))
    options = ("--bootstrap-server", cluster.bootstrap_servers, "--offset-json-file", str(offsets))
    kafka_command("kafka-delete-records", *options)


def _write_groups(cluster: Running) -> None:
    for protocol in ("classic", "consumer"):
        with closing(group_member(cluster, protocol)) as member:
            record = member.poll(PROCESSES_S)
            assert record is not None
            member.commit(message=record, asynchronous=False)

    partition = OffsetCommitRequestPartition(committed_offset=3, committed_metadata="note")
    topic = OffsetCommitRequestTopic(name="plain", partitions=[partition])
    request = OffsetCommitRequest(group_id="expiring", retention_time_ms=TIMEOUT_MS, topics=[topic])
    with RawBroker(cluster.address(BROKER)) as broker:
        (result,) = broker.ask(ApiKey.OFFSET_COMMIT, 2, request).topics[0].partitions
    assert result.error_code == ErrorCode.NONE


def _write_share_group(cluster: Running) -> None:
    cluster.configure_group("share", share_auto_offset_reset="earliest")
    with closing(share_member(cluster)) as member:
        records = take(member)
        assert len(records) == 3
        for record in records:
            is_released = record.value() == b"two"
            member.acknowledge(
                record, AcknowledgeType.RELEASE if is_released else AcknowledgeType.ACCEPT
            )
        member.commit_sync(PROCESSES_S)


def _write_transactions(cluster: Running) -> None:
    cluster.create_topic("payments")
    for name in ("committed", "aborted", "open"):
        settings = {"transactional.id": name, "transaction.timeout.ms": TIMEOUT_MS}
        producer = Producer({**cluster.client_settings, **settings})
        producer.init_transactions(PROCESSES_S)
        producer.begin_transaction()
        _send(producer, "payments", name)
        with closing(Consumer({**cluster.client_settings, "group.id": name})) as consumer:
            group = consumer.consumer_group_metadata()
        producer.send_offsets_to_transaction([TopicPartition("plain", 0, 3)], group, PROCESSES_S)
        if name == "open":
            break
        if name == "committed":
            producer.commit_transaction(PROCESSES_S)
        else:
            producer.abort_transaction(PROCESSES_S)
        producer = Producer({**cluster.client_settings, **settings})
        producer.init_transactions(PROCESSES_S)  # It waits until the markers are written.
    _send(Producer(cluster.client_settings), "payments", "after")
