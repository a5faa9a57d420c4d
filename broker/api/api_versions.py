"""ApiVersions (key 18): the APIs and features that this broker supports.

A broker serves every API that the codec defines. From version 3, the response also lists the
supported and finalized feature levels. Versions before 4 must omit features whose minimum level is
0, but Klamm has no such features.

From version 5, a client can state which broker it expects to reach. If it has reached a different
one, for example because the cluster was replaced, it is told to bootstrap again.
"""

import re

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import Api, Rule
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_NODE
from klamm.metadata.features import ALWAYS_ON, advertised
from klamm.metadata.image import MetadataImage
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)

SOFTWARE_VERSION = 3
"""The first version in which requests include the client's software name and version."""

_SOFTWARE = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")

_TRUSTED_SOFTWARE = re.compile(r"apache-kafka-java|rdkafka|kgo")
"""Matches the name or version of clients that are known to write correct batch headers: Kafka's
Java client, librdkafka and franz-go. Clients built on librdkafka have their own names, but versions
such as `2.16.2-rdkafka-2.16.0`."""


API_VERSIONS = [
    ApiVersion(api_key=key, min_version=key.versions[0], max_version=key.max_version)
    for key in ApiKey
]

UNSUPPORTED_VERSION = ApiVersionsResponse(
    error_code=ErrorCode.UNSUPPORTED_VERSION, api_keys=API_VERSIONS
)
"""The response to an unsupported version of ApiVersions, in version 0 (KIP-511)."""


def handle(
    services: BrokerServices, context: RequestContext, request: ApiVersionsRequest
) -> ApiVersionsResponse:
    """Return the supported APIs, or an error if the client expects a different broker or sends an
    invalid software name."""
    if context.api_version >= SOFTWARE_VERSION and not _has_valid_software_name(request):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
    software = f"{request.client_software_name} {request.client_software_version}"
    context.connection.names_software = context.api_version >= SOFTWARE_VERSION
    context.connection.trusts_max_timestamp = _TRUSTED_SOFTWARE.search(software) is not None
    code = _check_target(services, request)
    if code is not ErrorCode.NONE:
        return ApiVersionsResponse(error_code=code)
    return _response(services.image)


def _check_target(services: BrokerServices, request: ApiVersionsRequest) -> ErrorCode:
    """Return REBOOTSTRAP_REQUIRED if the client expects a different broker or cluster, and
    INVALID_REQUEST if it sent only one of the cluster id and the node id."""
    if (request.cluster_id is None) != (request.node_id == NO_NODE):
        return ErrorCode.INVALID_REQUEST
    expected = request.cluster_id, request.node_id
    if request.cluster_id is None or expected == (services.cluster_id, services.node_id):
        return ErrorCode.NONE
    return ErrorCode.REBOOTSTRAP_REQUIRED


def _response(image: MetadataImage) -> ApiVersionsResponse:
    response = ApiVersionsResponse(
        api_keys=API_VERSIONS,
        supported_features=[
            SupportedFeatureKey(name=name, min_version=low, max_version=high)
            for name, low, high in advertised()
        ],
    )
    if image.features:
        response.finalized_features_epoch = image.provenance.offset
        response.finalized_features = [
            FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
            for name, level in sorted({**image.features, **ALWAYS_ON}.items())
        ]
    return response


def _has_valid_software_name(request: ApiVersionsRequest) -> bool:
    return bool(
        _SOFTWARE.fullmatch(request.client_software_name)
        and _SOFTWARE.fullmatch(request.client_software_version)
    )


APIS = (Api(ApiKey.API_VERSIONS, handle, Rule()),)
