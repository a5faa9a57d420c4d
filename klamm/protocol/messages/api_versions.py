"""ApiVersions (key 18), versions 0-5: the APIs and versions that a node supports.

The first request on most connections. The response always has header version 0, because the client
does not know yet what the node supports; for an unknown version, the whole response has version 0
(KIP-511). Version 3 adds features, in tagged fields (KIP-584). From version 5 on, a client can say
which node it expects (KIP-1242).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int16, Int32, Int64, String, array, message, wire


@message
class ApiVersionsRequest(Request["ApiVersionsResponse"]):
    api_key = ApiKey.API_VERSIONS

    client_software_name: String = wire("3+", default="")
    client_software_version: String = wire("3+", default="")
    cluster_id: String | None = wire("5+", default=None)
    node_id: Int32 = wire("5+", default=-1)


@message
class ApiVersion:
    api_key: Int16 = 0
    min_version: Int16 = 0
    max_version: Int16 = 0


@message
class SupportedFeatureKey:
    name: String = ""
    min_version: Int16 = 0
    max_version: Int16 = 0


@message
class FinalizedFeatureKey:
    name: String = ""
    max_version_level: Int16 = 0
    min_version_level: Int16 = 0


@message
class ApiVersionsResponse:
    error_code: Int16 = 0
    api_keys: list[ApiVersion] = array()
    throttle_time_ms: Int32 = wire("1+", default=0)
    supported_features: list[SupportedFeatureKey] = array("3+", tag=0)
    finalized_features_epoch: Int64 = wire("3+", default=-1, tag=1)
    finalized_features: list[FinalizedFeatureKey] = array("3+", tag=2)
    zk_migration_ready: Bool = wire("3+", default=False, tag=3)
