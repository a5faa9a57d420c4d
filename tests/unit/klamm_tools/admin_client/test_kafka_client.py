"""Requests are repeated until a group's coordinator and the partitions' leaders respond."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import pytest

from klamm.common.errors import (
    NOTHING_CHANGED,
    ApiError,
    CommitUnknownError,
    ErrorCode,
    UnreachableError,
)
from klamm.common.ids import TopicPartition
from klamm.config.security import PLAIN_TEXT
from klamm.protocol.api import ApiKey, Request
from klamm.protocol.messages.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
)
from klamm.protocol.messages.create_topics import CreatableTopicResult, CreateTopicsResponse
from klamm.protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterResponse,
)
from klamm.protocol.messages.describe_quorum import DescribeQuorumResponse
from klamm.protocol.messages.find_coordinator import Coordinator, FindCoordinatorResponse
from klamm.protocol.messages.list_groups import ListedGroup, ListGroupsResponse
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartitionResponse,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from klamm.protocol.messages.metadata import (
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
)
from klamm_tools.admin_client import groups, kafka_client, offsets, topics
from klamm_tools.admin_client.kafka_client import KafkaClient
from tests.deadline import DEADLINE_S


class Brokers(KafkaClient):
    """Gives these answers to the requests, in order. Some are errors."""

    def __init__(self, *answers: object) -> None:
        super().__init__("one:9092", DEADLINE_S)
        self._answers = list(answers)
        self.asked: list[tuple[str, ApiKey]] = []

    async def send(self, address: Any, request: Request[Any], *_: object, **__: object) -> Any:
        self.asked.append((address[0], request.api_key))
        answer = self._answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer


def run(client: Brokers, work: Callable[[KafkaClient], Awaitable[Any]]) -> Any:
    async def finished() -> Any:
        found = await work(client)
        assert client._answers == []
        return found

    return asyncio.run(finished())


@pytest.fixture(autouse=True)
def without_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (kafka_client, groups):
        monkeypatch.setattr(module, "RETRY_PAUSE_S", 0)


def cluster(*hosts: str) -> DescribeClusterResponse:
    return DescribeClusterResponse(
        brokers=[
            DescribeClusterBroker(broker_id=number, host=host, port=9092)
            for number, host in enumerate(hosts)
        ]
    )


def coordinator(host: str, code: int = 0) -> FindCoordinatorResponse:
    return FindCoordinatorResponse(
        coordinators=[Coordinator(key="shop", host=host, port=9092, error_code=code)]
    )


def led_by(*hosts: str) -> MetadataResponse:
    """orders with a leader for each partition; "" for none."""
    known = sorted(set(hosts) - {""})
    return MetadataResponse(
        brokers=[
            MetadataResponseBroker(node_id=number, host=host, port=9092)
            for number, host in enumerate(known)
        ],
        topics=[
            MetadataResponseTopic(
                name="orders",
                partitions=[
                    MetadataResponsePartition(
                        partition_index=index, leader_id=known.index(host) if host else -1
                    )
                    for index, host in enumerate(hosts)
                ],
            )
        ],
    )


def ends(rows: Sequence[tuple[int, int, int]]) -> ListOffsetsResponse:
    """Rows with a partition, an error code and an offset."""
    partitions = [
        ListOffsetsPartitionResponse(partition_index=index, error_code=code, offset=offset)
        for index, code, offset in rows
    ]
    return ListOffsetsResponse(
        topics=[ListOffsetsTopicResponse(name="orders", partitions=partitions)]
    )


def test_groups_are_listed_although_a_broker_has_just_died() -> None:
    group = ListedGroup(group_id="shop", protocol_type="consumer")
    connectors = ListedGroup(group_id="sink", protocol_type="connect")
    client = Brokers(
        cluster("one", "two"),
        ListGroupsResponse(groups=[group]),
        UnreachableError("two is dead"),
        cluster("one"),
        ListGroupsResponse(groups=[connectors, group]),
    )
    assert run(client, groups.list_groups) == [group]


def test_a_coordinator_that_loads_or_dies_is_waited_for() -> None:
    loading, committed = (
        OffsetFetchResponse(groups=[OffsetFetchResponseGroup(group_id="shop", error_code=code)])
        for code in (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, 0)
    )
    client = Brokers(
        coordinator("", ErrorCode.COORDINATOR_NOT_AVAILABLE),
        coordinator("one"),
        UnreachableError("one is dead"),
        coordinator("two"),
        loading,
        coordinator("two"),
        committed,
    )
    assert run(client, lambda client: groups.fetch_offsets(client, "shop")) == {}


def test_each_leader_is_asked_until_it_knows_that_it_leads() -> None:
    client = Brokers(
        led_by("one", "two", ""),
        ends([(0, 0, 7)]),
        ends([(1, ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)]),
        led_by("one", "one", "two"),
        UnreachableError("one is dead"),
        ends([(2, 0, 9)]),
        led_by("two", "two", "two"),
        ends([(1, 0, 8)]),
    )
    places = [TopicPartition("orders", index) for index in range(3)]
    found = run(client, lambda client: offsets.find(client, places, -1))
    assert found == {("orders", 0): 7, ("orders", 1): 8, ("orders", 2): 9}


def test_a_missing_partition_is_an_error() -> None:
    with pytest.raises(ApiError, match='The partitions "orders-1" do not exist'):
        run(
            Brokers(led_by("one")),
            lambda client: offsets.find(client, [TopicPartition("orders", 1)], -1),
        )


def test_a_broker_with_an_unknown_certificate_is_not_waited_for() -> None:
    refusal = UnreachableError("no")
    refusal.__cause__ = ssl.SSLCertVerificationError()
    client = Brokers(refusal)
    client._on_unreachable = pytest.fail

    with pytest.raises(UnreachableError):
        run(client, KafkaClient.brokers)


async def test_a_broker_that_closes_a_plain_connection_may_require_tls() -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1_000)
        writer.close()

    async with await asyncio.start_server(close, "127.0.0.1", 0) as server:
        address = "127.0.0.1", server.sockets[0].getsockname()[1]
        client = KafkaClient("one:9092", DEADLINE_S)
        with pytest.raises(UnreachableError, match="if it requires TLS, pass --command-config"):
            await client.send(address, ApiVersionsRequest())


class Link:
    """A connection to a broker that needs `delay_s` for ApiVersions, and then gives `response`."""

    def __init__(self, response: object, delay_s: float = 0) -> None:
        self._response = response
        self._delay_s = delay_s

    async def connect(self, *_: object) -> "Link":
        return self

    async def send(self, _version: int, request: Request[Any], _timeout_ms: int) -> object:
        key = request.api_key
        if key is ApiKey.DESCRIBE_QUORUM:
            return DescribeQuorumResponse()
        if key is not ApiKey.API_VERSIONS:
            return self._response
        await asyncio.sleep(self._delay_s)
        rows = [ApiVersion(api_key=api, max_version=api.max_version) for api in ApiKey]
        return ApiVersionsResponse(api_keys=rows)

    def close(self) -> None:
        pass


def test_a_broker_that_is_slow_to_connect_is_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kafka_client, "CONNECT_TIMEOUT_S", 0.001)
    monkeypatch.setattr(kafka_client, "KafkaLink", Link(cluster("one"), delay_s=0.02))
    found = KafkaClient.run("one:9092", DEADLINE_S, PLAIN_TEXT, KafkaClient.brokers)
    assert found == {0: ("one", 9092)}


@pytest.mark.parametrize(
    ("message", "validate_only", "expected"),
    [
        (None, False, CommitUnknownError),
        (None, True, ApiError),
        (f"{NOTHING_CHANGED}: there is no leader", False, ApiError),
    ],
)
def test_request_timed_out_is_an_unknown_outcome_unless_nothing_can_have_changed(
    monkeypatch: pytest.MonkeyPatch,
    message: str | None,
    validate_only: bool,
    expected: type[Exception],
) -> None:
    row = CreatableTopicResult(error_code=ErrorCode.REQUEST_TIMED_OUT, error_message=message)
    monkeypatch.setattr(kafka_client, "KafkaLink", Link(CreateTopicsResponse(topics=[row])))
    create = partial(topics.create, name="orders", validate_only=validate_only)
    with pytest.raises(expected):
        KafkaClient.run("one:9092", DEADLINE_S, PLAIN_TEXT, create)


async def test_unreachable_brokers_are_reported_in_one_sentence(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def connect(_client_id: str, host: str, *_: object) -> None:
        if host == "c":
            raise OSError(errno.ECONNREFUSED, "Connect call failed ('10.0.0.3', 9092)")
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr("klamm.net.kafka_link.KafkaLink.connect", connect)
    with pytest.raises(UnreachableError) as raised:
        await KafkaClient("a:9092,b:9092,c:9092", DEADLINE_S).metadata()
    assert str(raised.value) == (
        "No broker is responding at a:9092 and b:9092 (the host name does not resolve), or at "
        "c:9092 (connection refused). Run `klamm status` to see what is wrong."
    )
