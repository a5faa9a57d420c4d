"""FindCoordinator (key 10), versions 0-6: which broker coordinates a group or a transaction.

Up to version 3, a request has one key. From version 4, it can have several, in `coordinator_keys`
(KIP-699). `key_type` is 0 for a group, 1 for a transactional id, and, from version 6, 2 for a share
group (KIP-932).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message, wire


@message
class FindCoordinatorRequest(Request["FindCoordinatorResponse"]):
    api_key = ApiKey.FIND_COORDINATOR

    key: String = wire("0-3", default="")
    key_type: Int8 = wire("1+", default=0)
    coordinator_keys: list[String] = array("4+")


@message
class Coordinator:
    key: String = ""
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None


@message
class FindCoordinatorResponse:
    throttle_time_ms: Int32 = wire("1+", default=0)
    error_code: Int16 = wire("0-3", default=0)
    error_message: String | None = wire("1-3", default=None)
    node_id: Int32 = wire("0-3", default=0)
    host: String = wire("0-3", default="")
    port: Int32 = wire("0-3", default=0)
    coordinators: list[Coordinator] = array("4+")
