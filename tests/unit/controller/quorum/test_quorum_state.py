"""The file with the vote has Kafka's format, and invalid content is refused."""

import json
from uuid import UUID

import pytest

from controller.quorum.disk.quorum_state import format_state, parse_state
from controller.raft.state import SavedState
from controller.raft.voters import ReplicaKey
from klamm.common.ids import EPOCH_MAX, NO_NODE, DirectoryId, Epoch, NodeId

DISK = DirectoryId(UUID(int=5))
VOTED = SavedState(
    epoch=Epoch(7), voted_for=ReplicaKey(node_id=NodeId(2), directory_id=DISK), leader=NO_NODE
)


@pytest.mark.parametrize(
    "state",
    [
        SavedState(),
        VOTED,
        SavedState(epoch=EPOCH_MAX, leader=NodeId(3)),
        SavedState(epoch=Epoch(7), voted_for=ReplicaKey(node_id=NodeId(2))),
    ],
)
def test_the_file_can_be_written_and_read(state: SavedState) -> None:
    assert parse_state(format_state(state)) == state


def test_the_file_has_kafkas_fields() -> None:
    fields = json.loads(format_state(VOTED))
    del fields["crc32c"]
    assert fields == {
        "leaderId": -1,
        "leaderEpoch": 7,
        "votedId": 2,
        "votedDirectoryId": "AAAAAAAAAAAAAAAAAAAABQ",
        "data_version": 1,
    }
    assert parse_state(json.dumps(fields).encode()) == VOTED


@pytest.mark.parametrize(
    "change",
    [
        {"data_version": 2},
        {"leaderEpoch": -1},
        {"leaderEpoch": 2**31},
        {"leaderEpoch": EPOCH_MAX + 1},
        {"leaderId": "1"},
        {"leaderId": -2},
        {"votedId": True},
        {"votedId": 1.0},
        {"votedDirectoryId": "x"},
        {"votedDirectoryId": None},
    ],
)
def test_invalid_content_is_refused(change: dict[str, object]) -> None:
    """In a file without a checksum, which an operator may have written."""
    fields = json.loads(format_state(VOTED))
    del fields["crc32c"]
    with pytest.raises(ValueError, match=r"must be|invalid|is|UUID"):
        parse_state(json.dumps(fields | change).encode())
