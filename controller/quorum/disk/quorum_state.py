"""The quorum-state file, which stores the epoch and vote.

It uses version 1 of Kafka's JSON format (KIP-853), with an added checksum:

{"leaderId":2,"leaderEpoch":7,"votedId":2,"votedDirectoryId":"…","data_version":1,"crc32c":"…"}
"""

from uuid import UUID

from controller.raft.effects import SaveQuorumState
from controller.raft.state import SavedState
from controller.raft.voters import ReplicaKey
from klamm.common.ids import EPOCH_MAX, NO_NODE, DirectoryId, Epoch, NodeId, format_uuid, parse_uuid
from klamm.storage.checksummed_text import check_version, decode_json, encode_json

QUORUM_STATE = "quorum-state"

_DATA_VERSION = 1
_NODE_ID_MAX = 2**31 - 1
_NO_DIRECTORY = UUID(int=0)
_NUMBERS = ("leaderId", "leaderEpoch", "votedId")
_KEYS = frozenset({*_NUMBERS, "votedDirectoryId", "data_version"})


def format_state(state: SaveQuorumState | SavedState) -> bytes:
    """Serialize the epoch, vote and leader for the quorum-state file."""
    voted = state.voted_for
    disk = None if voted is None else voted.directory_id
    return encode_json(
        {
            "leaderId": state.leader,
            "leaderEpoch": state.epoch,
            "votedId": NO_NODE if voted is None else voted.node_id,
            "votedDirectoryId": format_uuid(disk or _NO_DIRECTORY),
            "data_version": _DATA_VERSION,
        }
    )


def parse_state(data: bytes) -> SavedState:
    """Parse a quorum-state file. Files written by Kafka, which have no checksum, are accepted.

    Raises:
        LaterVersionError: The file has a newer format version.
        ValueError: The file is damaged.
    """
    fields = decode_json(data, _KEYS)
    check_version(fields, _DATA_VERSION)
    if not fields.keys() >= _KEYS:
        raise ValueError(f"required keys are missing; found only {', '.join(sorted(fields))}")
    leader, epoch, voted = (_number(fields[key]) for key in _NUMBERS)
    if not 0 <= epoch <= EPOCH_MAX:
        raise ValueError(f"invalid leaderEpoch {epoch}")
    disk = parse_uuid(str(fields["votedDirectoryId"]))
    voted_for = ReplicaKey(
        node_id=NodeId(voted),
        directory_id=None if disk == _NO_DIRECTORY else DirectoryId(disk),
    )
    return SavedState(
        epoch=Epoch(epoch),
        voted_for=None if voted == NO_NODE else voted_for,
        leader=NodeId(leader),
    )


def _number(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError("leaderId, leaderEpoch and votedId must be numbers")
    if not NO_NODE <= value <= _NODE_ID_MAX:
        raise ValueError(
            f"leaderId, leaderEpoch and votedId must be between -1 and 2147483647, got {value}"
        )
    return value
