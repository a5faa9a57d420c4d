"""Requests about features over real gRPC connections."""

from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import grpc.aio
import pytest

from controller.active.feature_updates import FeatureUpdates
from controller.plan.features import FeatureChange, FeatureUpdate, UpgradeType
from controller.server import requests, validation
from controller.server.admin_service import NAME, AdminService
from controller.server.error_responder import ErrorResponder
from controller.server.metadata_service import NAME as METADATA
from controller.server.metadata_service import MetadataService
from klamm.common.clock import SystemClock
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.ids import NodeId, Offset
from klamm.common.persistent_map import Map
from klamm.metadata.features import (
    METADATA_VERSION,
    METADATA_VERSION_MAX,
    METADATA_VERSION_MIN,
    TRANSACTION_VERSION,
    SupportedFeature,
)
from klamm.rpc.status import BadRequestError, from_call
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import controller_pb2 as control
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2
from klamm.v1.admin_pb2_grpc import AdminServiceStub, add_AdminServiceServicer_to_server
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub, add_MetadataServiceServicer_to_server
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata, an_image, serving

if TYPE_CHECKING:
    from klamm.v1.admin_pb2_grpc import AdminServiceAsyncStub

LOCAL = pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)
ID = b"0123456789abcdef"
ENDPOINT = records_pb2.Endpoint(name="PLAINTEXT", host="b1", port=9092)


class FakeFeatures:
    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.failure: KlammError | None = None

    async def update(self, *given: Any, validate_only: bool) -> Any:
        self.asked.append((*given, validate_only))
        if self.failure is not None:
            raise self.failure
        return (FeatureChange(METADATA_VERSION, 22, 23),), Offset(9)


@pytest.fixture
def features() -> FakeFeatures:
    return FakeFeatures()


@pytest.fixture
async def stub(features: FakeFeatures) -> AsyncIterator["AdminServiceAsyncStub"]:
    quorum = FakeQuorum()
    unused = cast("Any", None)
    service = AdminService(
        unused, quorum, unused, cast("FeatureUpdates", features), ErrorResponder(quorum)
    )
    async with serving(
        NAME, lambda server: add_AdminServiceServicer_to_server(service, server)
    ) as channel:
        yield AdminServiceStub(channel)


def update(*updates: admin.FeatureUpdate) -> admin.UpdateFeaturesRequest:
    return admin.UpdateFeaturesRequest(updates=updates)


ONE = admin.FeatureUpdate(feature="a", level=1)


async def test_update_features(stub: "AdminServiceAsyncStub", features: FakeFeatures) -> None:
    request = update(
        ONE,
        admin.FeatureUpdate(feature="b", upgrade_type=admin.FEATURE_UPGRADE_TYPE_UNSAFE_DOWNGRADE),
    )
    request.principal = "User:eve"
    request.validate_only = True
    answer = await stub.UpdateFeatures(request)
    assert answer.committed_offset == 9
    (row,) = answer.features
    assert (row.feature, row.level_before, row.level) == (METADATA_VERSION, 22, 23)
    ((asked, cause, timeout_ms, validate_only),) = features.asked
    assert asked == (
        FeatureUpdate("a", 1, UpgradeType.UPGRADE),
        FeatureUpdate("b", 0, UpgradeType.UNSAFE_DOWNGRADE),
    )
    assert (cause.principal, cause.request) == ("User:eve", "UpdateFeatures")
    assert (timeout_ms, validate_only) == (30_000, True)


async def test_invalid_updates_are_refused(
    stub: "AdminServiceAsyncStub", features: FakeFeatures
) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await stub.UpdateFeatures(update())
    found = from_call(caught.value)
    assert isinstance(found, BadRequestError)
    assert list(found.violations) == ["updates"]
    assert not features.asked
    features.failure = ApiError(ErrorCode.INVALID_UPDATE_VERSION, "broker 2 does not")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await stub.UpdateFeatures(update(ONE))
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert str(from_call(caught.value)) == str(features.failure)


@pytest.mark.parametrize(
    ("found", "fields"),
    [
        (validation.update_features(update(ONE)), []),
        (validation.update_features(update(ONE, ONE)), ["updates[1].feature"]),
        (validation.update_features(update(admin.FeatureUpdate())), ["updates[0].feature"]),
        (
            validation.update_features(
                update(admin.FeatureUpdate(feature="a" * 250, level=32_768))
            ),
            ["updates[0].feature", "updates[0].level"],
        ),
        (
            validation.update_features(
                update(
                    admin.FeatureUpdate(
                        feature="a",
                        upgrade_type=4,  # type: ignore[arg-type]  # no such type
                    )
                )
            ),
            ["updates[0].upgrade_type"],
        ),
        (
            validation.update_features(
                update(*(admin.FeatureUpdate(feature=f"{n}") for n in range(101)))
            ),
            ["updates"],
        ),
        (
            validation.register_broker(
                control.RegisterBrokerRequest(
                    incarnation_id=ID,
                    endpoints=[ENDPOINT],
                    features=[
                        records_pb2.SupportedFeature(name="a", min_level=1, max_level=1),
                        records_pb2.SupportedFeature(name="a", min_level=2, max_level=1),
                        records_pb2.SupportedFeature(max_level=32_768),
                    ],
                )
            ),
            [
                "features[1].max_level",
                "features[1].name",
                "features[2].max_level",
                "features[2].name",
            ],
        ),
    ],
)
def test_the_invalid_fields_are_named(found: Mapping[str, str], fields: list[str]) -> None:
    """This includes the supported features in a broker's registration."""
    assert sorted(found) == fields


def test_a_registration_has_the_supported_features() -> None:
    said = records_pb2.SupportedFeature(name="a", min_level=1, max_level=2)
    request = control.RegisterBrokerRequest(incarnation_id=ID, features=[said])
    assert requests.registration(request).features == (SupportedFeature("a", 1, 2),)


async def test_describe_features_returns_finalized_and_supported_levels() -> None:
    data = FakeMetadata()
    image = an_image(17, brokers=1)
    broker = replace(image.brokers[NodeId(1)], features=(SupportedFeature("a", 1, 2),))
    levels = Map({METADATA_VERSION: 22, "later.version": 3})
    data.set_image(replace(image, features=levels, brokers=Map({NodeId(1): broker})))
    service = MetadataService(FakeQuorum(), data, SystemClock())
    async with serving(
        METADATA, lambda server: add_MetadataServiceServicer_to_server(service, server)
    ) as channel:
        stub = MetadataServiceStub(channel)
        answer = await stub.DescribeFeatures(pb.DescribeFeaturesRequest(consistency=LOCAL))
        cluster = await stub.DescribeCluster(pb.DescribeClusterRequest(consistency=LOCAL))
    assert answer.header.offset == 17
    rows = [
        (feature.name, feature.finalized_level, feature.min_level, feature.max_level)
        for feature in answer.features
    ]
    assert rows == [
        ("eligible.leader.replicas.version", 1, 1, 1),
        ("group.version", 1, 1, 1),
        (FORMAT_KEY, 0, FORMAT, FORMAT),
        ("kraft.version", 1, 1, 1),
        ("later.version", 3, 0, 0),
        (METADATA_VERSION, 22, METADATA_VERSION_MIN, METADATA_VERSION_MAX),
        ("share.version", 2, 1, 2),
        (TRANSACTION_VERSION, 0, 1, 2),
    ]
    (said,) = cluster.brokers[0].features
    assert (said.name, said.min_level, said.max_level) == ("a", 1, 2)
