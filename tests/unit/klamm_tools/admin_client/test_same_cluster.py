"""A broker is used only if it states the identity of the named cluster."""

import socket
from contextlib import closing, nullcontext
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest

from klamm.common.errors import UnreachableError, WrongClusterError
from klamm.common.identity import ANY_CLUSTER
from klamm.config.security import PLAIN_TEXT
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from klamm.protocol.messages.describe_cluster import DescribeClusterResponse
from klamm.protocol.messages.metadata import MetadataRequest, MetadataResponse
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.admin_client.same_cluster import Brokers
from tests.deadline import DEADLINE_S

OURS = DescribeClusterResponse(cluster_id="a", cluster_uid=UUID(int=1))


def link_to(cluster: DescribeClusterResponse | None) -> Mock:
    """A connection to a broker of this cluster; for None, to one without DescribeCluster."""
    responses: dict[ApiKey, object] = {ApiKey.METADATA: MetadataResponse()}
    if cluster is not None:
        responses[ApiKey.DESCRIBE_CLUSTER] = cluster
    versions = [ApiVersion(api_key=key, max_version=key.max_version) for key in responses]
    responses[ApiKey.API_VERSIONS] = ApiVersionsResponse(api_keys=versions)
    return Mock(send=AsyncMock(side_effect=lambda _, request, __: responses[request.api_key]))


@pytest.mark.parametrize(
    ("shown", "is_used"),
    [
        (OURS, True),
        (DescribeClusterResponse(cluster_id="a", cluster_uid=UUID(int=2)), False),
        (DescribeClusterResponse(cluster_id="b"), False),
        pytest.param(DescribeClusterResponse(cluster_id="a"), True, id="no uid"),
        pytest.param(None, True, id="no DescribeCluster"),
    ],
)
async def test_a_learned_broker_is_compared_with_the_given_one(
    monkeypatch: pytest.MonkeyPatch, shown: DescribeClusterResponse | None, is_used: bool
) -> None:
    learned = link_to(shown)
    monkeypatch.setattr(KafkaLink, "connect", AsyncMock(side_effect=[link_to(OURS), learned]))
    with closing(KafkaClient("given:9092", DEADLINE_S, identity=ANY_CLUSTER)) as client:
        await client.metadata([])
        with nullcontext() if is_used else pytest.raises(WrongClusterError, match="learned:9092"):
            await client.send(("learned", 9092), MetadataRequest())
    assert (learned.send.call_args.args[1].api_key is ApiKey.METADATA) is is_used


async def test_brokers_that_are_too_slow_for_the_check_are_not_used_unchecked() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        brokers = Brokers(f"127.0.0.1:{silent.getsockname()[1]}", PLAIN_TEXT, timeout_s=0.05)
        with pytest.raises(UnreachableError, match="not responding"):
            await brokers.for_librdkafka()
