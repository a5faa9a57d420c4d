"""The exact output of `klamm events` and `klamm why` for an eventful metadata log.

If you change the output on purpose, the failing test tells you how to update its golden file.
"""

import re
from pathlib import Path
from typing import Any

import pytest

from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2 as records
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind
from klamm_tools.cli.app import run
from klamm_tools.local_cluster.processes import cluster_file
from tests.unit.klamm_tools.admin_client.events import (
    ID,
    broker,
    changed,
    created,
    log,
    record,
    started,
)
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

GOLDEN = Path(__file__).parents[3] / "golden" / "history"
COMMANDS = {
    "events.txt": "events --all",
    "events.jsonl": "events -o json",
    "why-quorum.txt": "why",
    "why-partition.txt": "why orders 0",
    "why-partition.json": "why orders 0 -o json",
}


def partition(*isr: int, **fields: Any) -> records.MetadataRecord:
    brokers = records.BrokerList(broker_ids=isr) if isr else None
    return changed(records.PartitionChange(isr=brokers, **fields))


def config(resource_type: int, name: str, key: str, value: str | None) -> records.MetadataRecord:
    resource = {"resource_type": resource_type, "resource_name": name}
    return record(config=resource | {"key": key, "value": value})


def acl(**fields: object) -> records.MetadataRecord:
    target = {"operation": 3, "resource_type": 2, "resource_name": "orders", "pattern_type": 3}
    return record(access_control_entry={"principal": "User:bob", **target, **fields})


LOG_END = {"broker_id": 2, "end_offset": 9, "high_watermark": 12, "damaged": True}
RECOVERED = partition(leader=2, recovery={"log_ends": [LOG_END]}, recovered=True, unclean=True)
QUOTA = {"entity": [{"type": "user", "name": ""}], "key": "producer_byte_rate", "value": 1024}
PASSWORD = {"user": "bob", "mechanism": 1, "iterations": 4096}
DECISIONS = [
    ("Controller:1", "Bootstrap", [record(cluster_uid={"cluster_uid": ID})]),
    ("User:ann", "UpdateFeatures", [record(feature_level={"name": "share.version", "level": 1})]),
    ("User:ANONYMOUS", "CreateTopics", created("orders", ID, 2, 1)),
    ("Broker:1", "CreateTopics", created("__consumer_offsets", bytes(16), 1)),
    ("Controller:1", "FenceBroker", [partition(1, 3, leader=1), broker(2, fenced=True)]),
    ("Broker:2", "RegisterBroker", [started(2)]),
    ("Broker:2", "UnfenceBroker", [broker(2, fenced=False)]),
    ("Broker:1", "AlterPartition", [partition(1, 2, 3)]),
    ("Controller:1", "ElectLeaders", [partition(leader=2)]),
    ("Broker:2", "AlterPartition", [partition(1, 3, leader=1)]),
    ("Broker:1", "AlterPartition", [partition(1)]),
    ("Controller:1", "FenceSilentBroker", [broker(1, fenced=True)]),
    ("Controller:1", "ContinueFailover", [partition(leader=-1)]),
    ("Broker:1", "RegisterBroker", [started(1), partition(leader=-1, unclean=True)]),
    ("Broker:2", "ReportLostReplicas", [RECOVERED]),
    ("User:ann", "AlterPartitionReassignments", [partition(replicas={"broker_ids": [2, 4, 1]})]),
    ("Broker:2", "AlterPartition", [partition(2, 4, replicas={"broker_ids": [2, 4]})]),
    ("Broker:3", "ControlledShutdown", [broker(3, in_controlled_shutdown=True)]),
    ("User:ann", "UnregisterBroker", [record(unregister_broker={"broker_id": 3})]),
    ("Broker:2", "AllocateProducerIds", [record(producer_ids={"next_producer_id": 1000})]),
    ("User:ann", "IncrementalAlterConfigs", [config(2, "orders", "retention.ms", "1")]),
    ("User:ann", "IncrementalAlterConfigs", [config(4, "2", "log.roll.ms", None)]),
    ("User:ann", "IncrementalAlterConfigs", [config(16, "apps", "interval.ms", "100")]),
    ("User:ann", "AlterClientQuotas", [record(client_quota=QUOTA)]),
    ("User:ann", "AlterUserScramCredentials", [record(user_scram_credential=PASSWORD)]),
    ("User:ann", "AlterAcls", [acl(permission=3)]),
    ("User:ann", "AlterAcls", [acl(permission=2)]),
    ("User:ann", "AlterAcls", [acl(permission=2, removed=True)]),
    ("User:ann", "CreateTopics", created("quorum", ID[::-1], 2)),
    ("User:ann", "DeleteTopics", [record(remove_topic={"topic_id": ID[::-1]})]),
]
ELECTION = records.LeaderChangeRecord(
    leader_id=3,
    granting_voters=[2, 3],
    cause=records.LOSS_REASON_CONNECTION_CLOSED,
    previous_leader_id=1,
    last_heard_ms_ago=9_100,
)
VOTERS = records.VotersRecord(voters=[records.Voter(voter_id=number) for number in (1, 2, 3)])
EVENTS = [
    pb.WatchEvent(offset=0, epoch=1, leader_change=records.LeaderChangeRecord(leader_id=1)),
    pb.WatchEvent(offset=1, epoch=1, voters=VOTERS),
    *log(*DECISIONS, begin=2),
    pb.WatchEvent(offset=41, epoch=2, timestamp_ms=49_100, leader_change=ELECTION),
]
NODE_EVENTS = (
    NodeEvent(7_900, "broker-2", NodeEventKind.ENDED),
    NodeEvent(9_500, "broker-2", NodeEventKind.STARTED),
    NodeEvent(40_000, "controller-1", NodeEventKind.KILLED),
    NodeEvent(40_010, "controller-2", NodeEventKind.CUT_OFF, ("controller-3",), "all"),
    NodeEvent(49_000, "controller-2", NodeEventKind.RECONNECTED, ("controller-3",), "all"),
)


@pytest.mark.parametrize("name", COMMANDS)
def test_output_matches_the_golden_file(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_file, "node_events", lambda _: NODE_EVENTS)
    network = FakeControllers(events=EVENTS, voters=(1, 2, 3)).network()
    assert run([*COMMANDS[name].split(), "--controller", "c:1"], network) == 0
    out, notes = capsys.readouterr()
    # Remove the parts that depend on the time zone and on today's date.
    actual = re.sub(r"19\d\d-\d\d-\d\d \d\d:\d\d", "00:00", notes + out)
    actual = re.sub(r"\d{6} h", "(varies)", actual)
    (tmp_path / name).write_text(actual)
    assert actual == (GOLDEN / name).read_text(), f"if intended: cp {tmp_path / name} {GOLDEN}"
