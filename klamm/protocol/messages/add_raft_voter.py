"""AddRaftVoter (key 80), versions 0-1: makes a controller a voter (KIP-853)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Bool,
    Int16,
    Int32,
    String,
    UInt16,
    Uuid,
    array,
    message,
    wire,
)


@message
class Listener:
    name: String = ""
    host: String = ""
    port: UInt16 = 0


@message
class AddRaftVoterRequest(Request["AddRaftVoterResponse"]):
    api_key = ApiKey.ADD_RAFT_VOTER

    cluster_id: String | None = ""
    timeout_ms: Int32 = 0
    voter_id: Int32 = 0
    voter_directory_id: Uuid = ZERO_UUID
    listeners: list[Listener] = array()
    ack_when_committed: Bool = wire("1+", default=True)


@message
class AddRaftVoterResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
