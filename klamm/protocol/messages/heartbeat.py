"""Heartbeat (key 12), versions 0-4: keeps a group's member alive."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, message, wire


@message
class HeartbeatRequest(Request["HeartbeatResponse"]):
    api_key = ApiKey.HEARTBEAT

    group_id: String = ""
    generation_id: Int32 = 0
    member_id: String = ""
    group_instance_id: String | None = wire("3+", default=None)


@message
class HeartbeatResponse:
    throttle_time_ms: Int32 = wire("1+", default=0)
    error_code: Int16 = 0
