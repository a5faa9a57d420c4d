"""`kafka-metadata-quorum` shows voters and observers as Apache Kafka's does."""

from pathlib import Path
from uuid import UUID

import pytest

from klamm.protocol.messages.add_raft_voter import Listener
from klamm.protocol.messages.describe_quorum import PartitionData, ReplicaState
from klamm_tools.admin_client.quorum import Quorum
from klamm_tools.kafka_cli import command, metadata_quorum


def voter(node_id: int, log_end_offset: int, fetched_ms: int, caught_up_ms: int) -> ReplicaState:
    return ReplicaState(
        replica_id=node_id,
        replica_directory_id=UUID(int=node_id),
        log_end_offset=log_end_offset,
        last_fetch_timestamp=fetched_ms,
        last_caught_up_timestamp=caught_up_ms,
    )


QUORUM = Quorum(
    "c",
    PartitionData(
        leader_id=2,
        leader_epoch=3,
        high_watermark=90,
        current_voters=[
            voter(1, log_end_offset=60, fetched_ms=7_000, caught_up_ms=6_000),
            voter(2, log_end_offset=100, fetched_ms=9_000, caught_up_ms=9_000),
        ],
        observers=[ReplicaState(replica_id=7, log_end_offset=95)],
    ),
    {1: [Listener(name="CONTROLLER", host="::1", port=9093)]},
)


@pytest.mark.slow
def test_status() -> None:
    lines = metadata_quorum.status(QUORUM).splitlines()

    assert lines[4:6] == ["MaxFollowerLag:         40", "MaxFollowerLagTimeMs:   3000"]
    assert lines[6] == (
        'CurrentVoters:          [{"id": 1, "directoryId": "AAAAAAAAAAAAAAAAAAAAAQ", "endpoints": '
        '["CONTROLLER://[::1]:9093"]}, {"id": 2, "directoryId": "AAAAAAAAAAAAAAAAAAAAAg"}]'
    )
    assert lines[7] == 'CurrentObservers:       [{"id": 7}]'


def test_replication() -> None:
    rows = [row.split("\t") for row in metadata_quorum.replication(QUORUM, 10_000).splitlines()]

    assert [[cell.strip() for cell in row[2:7]] for row in rows] == [
        ["LogEndOffset", "Lag", "LastFetchTimestamp", "LastCaughtUpTimestamp", "Status"],
        ["100", "0", "1000 ms ago", "1000 ms ago", "Leader"],
        ["60", "40", "3000 ms ago", "4000 ms ago", "Follower"],
        ["95", "5", "-1", "-1", "Observer"],
    ]


def test_the_new_controller_is_described_by_its_own_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "controller.properties"
    config.write_text(
        "node.id=4\nprocess.roles=controller\ncontroller.listener.names=CONTROLLER\n"
        f"listeners=CONTROLLER://:9093\nlog.dirs={tmp_path}\n"
    )
    (tmp_path / "meta.properties").write_text("version=1\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAQ\n")
    options = ["--bootstrap-server", "h:1", "--command-config", str(config)]

    assert command.run_tool(metadata_quorum.run, [*options, "add-controller", "--dry-run"]) == 0
    assert capsys.readouterr().out == (
        "DRY RUN of adding controller 4 with directory id AAAAAAAAAAAAAAAAAAAAAQ and endpoints: "
        "CONTROLLER://localhost:9093\n"
    )
