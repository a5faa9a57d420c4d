"""RemoveRaftVoter (key 81), version 0: removes a controller from the voter set (KIP-853)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import ZERO_UUID, Int16, Int32, String, Uuid, message


@message
class RemoveRaftVoterRequest(Request["RemoveRaftVoterResponse"]):
    api_key = ApiKey.REMOVE_RAFT_VOTER

    cluster_id: String | None = ""
    voter_id: Int32 = 0
    voter_directory_id: Uuid = ZERO_UUID


@message
class RemoveRaftVoterResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
