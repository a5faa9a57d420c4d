"""FindCoordinator, InitProducerId and DescribeCluster."""

from uuid import uuid4

import pytest

from klamm.common.errors import ErrorCode, UnreachableError
from klamm.metadata.records import BrokerRegistrationChangeRecord, ClusterUidRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_cluster import DescribeClusterRequest
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.protocol.messages.init_producer_id import InitProducerIdRequest
from klamm.protocol.schema import ZERO_UUID
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import ME, OneBroker

FIND = ApiKey.FIND_COORDINATOR
GROUP = 0
TRANSACTION = 1
SHARE = 2


async def coordinator(
    one: OneBroker, key_type: int, key: str, version: int, listener: str = "PLAINTEXT"
) -> tuple[str, int, str, int]:
    request = FindCoordinatorRequest(key=key, key_type=key_type, coordinator_keys=[key])
    response = await ask(one, FIND, request, version, listener)
    row = response.coordinators[0] if version >= 4 else response
    return ErrorCode(row.error_code).name, row.node_id, row.host, row.port


@pytest.mark.parametrize("version", versions(FIND))
@pytest.mark.parametrize("key_type", [GROUP, TRANSACTION])
async def test_this_broker_is_the_coordinator(one: OneBroker, version: int, key_type: int) -> None:
    assert await coordinator(one, key_type, "g", version) == ("NONE", ME, "127.0.0.1", 9092)


@pytest.mark.parametrize("version", [1, 6])
@pytest.mark.parametrize(
    ("key_type", "key", "code"),
    [
        (SHARE, "s", "INVALID_REQUEST"),
        (-3, "s", "INVALID_REQUEST"),
    ],
)
async def test_unknown_kinds_of_coordinators_are_refused(
    one: OneBroker, version: int, key_type: int, key: str, code: str
) -> None:
    assert await coordinator(one, key_type, key, version) == (code, -1, "", -1)


async def test_a_fenced_broker_does_not_name_itself_as_coordinator(one: OneBroker) -> None:
    assert (await coordinator(one, GROUP, "g", 6, "OTHER"))[0] == "COORDINATOR_NOT_AVAILABLE"
    epoch = one.metadata.image.brokers[ME].broker_epoch
    one.metadata.write(
        BrokerRegistrationChangeRecord(broker_id=ME, broker_epoch=epoch, fenced=True)
    )
    assert (await coordinator(one, GROUP, "g", 6))[0] == "COORDINATOR_NOT_AVAILABLE"


async def test_an_empty_request_does_not_create_the_internal_topic(one: OneBroker) -> None:
    """It needs no right either."""
    before = one.metadata.image.topics
    await ask(one, FIND, FindCoordinatorRequest(key_type=TRANSACTION), 6)
    assert one.metadata.image.topics is before


INIT = ApiKey.INIT_PRODUCER_ID


@pytest.mark.parametrize("version", versions(INIT))
async def test_each_producer_gets_its_own_id(one: OneBroker, version: int) -> None:
    answers = [await ask(one, INIT, InitProducerIdRequest(), version) for _ in range(3)]
    assert [(answer.error_code, answer.producer_epoch) for answer in answers] == [(0, 0)] * 3
    assert len({answer.producer_id for answer in answers}) == 3


async def test_without_producer_ids_the_error_is_retriable(one: OneBroker) -> None:
    one.controllers.failure = UnreachableError("none")
    answer = await ask(one, INIT, InitProducerIdRequest())
    assert answer.error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


CLUSTER = ApiKey.DESCRIBE_CLUSTER


@pytest.mark.parametrize("version", versions(CLUSTER))
async def test_describe_cluster(one: OneBroker, version: int) -> None:
    answer = await ask(one, CLUSTER, DescribeClusterRequest(), version)
    assert (answer.error_code, answer.cluster_id, answer.controller_id) == (0, "test-cluster", ME)
    assert [(broker.broker_id, broker.host, broker.port) for broker in answer.brokers] == [
        (ME, "127.0.0.1", 9092)
    ]


@pytest.mark.parametrize("version", versions(CLUSTER))
async def test_the_cluster_uid_is_returned_only_on_request(one: OneBroker, version: int) -> None:
    uid = uuid4()
    one.metadata.write(ClusterUidRecord(uid))
    for include, expected in ((False, ZERO_UUID), (True, uid)):
        request = DescribeClusterRequest(include_cluster_uid=include)
        assert (await ask(one, CLUSTER, request, version)).cluster_uid == expected


async def test_fenced_brokers_are_returned_on_request(one: OneBroker) -> None:
    epoch = one.metadata.image.brokers[ME].broker_epoch
    one.metadata.write(
        BrokerRegistrationChangeRecord(broker_id=ME, broker_epoch=epoch, fenced=True)
    )
    for include, fenced in ((False, []), (True, [True])):
        request = DescribeClusterRequest(include_fenced_brokers=include)
        assert [
            broker.is_fenced for broker in (await ask(one, CLUSTER, request, 2)).brokers
        ] == fenced


@pytest.mark.parametrize(
    ("kind", "code"),
    [(2, ErrorCode.MISMATCHED_ENDPOINT_TYPE), (9, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE)],
)
async def test_other_endpoint_types_are_refused(one: OneBroker, kind: int, code: ErrorCode) -> None:
    answer = await ask(one, CLUSTER, DescribeClusterRequest(endpoint_type=kind))
    assert (answer.error_code, answer.endpoint_type) == (code, 1)
