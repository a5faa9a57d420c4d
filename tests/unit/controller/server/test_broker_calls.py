"""RegisterBroker and Hold judge a broker by the latest metadata, not by an outdated image."""

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock
from uuid import UUID

import pytest

from controller.server.controller_service import ControllerService
from controller.server.error_responder import ErrorResponder
from controller.server.freshness import Freshness
from controller.server.liveness_service import LivenessService
from klamm.common.ids import Offset
from klamm.v1 import controller_pb2 as pb
from klamm.v1.records_pb2 import Endpoint
from tests.clock import FakeClock
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata, an_image, call_context

LATEST = an_image(10, topics=("a",), brokers=2)
"""The topic's id is 1, and each broker's epoch equals its id."""


def lagging_metadata() -> FakeMetadata:
    """Metadata that reaches LATEST only if the caller waits for it."""
    metadata = FakeMetadata()
    metadata.set_image(an_image(1))
    asyncio.get_running_loop().call_soon(metadata.set_image, LATEST)
    return metadata


@pytest.mark.parametrize(("topic_id", "is_foreign"), [(1, False), (9, True)])
async def test_a_broker_is_registered_unless_its_topics_are_unknown(
    topic_id: int, is_foreign: bool
) -> None:
    quorum = FakeQuorum()
    quorum.index = LATEST.provenance.offset
    controller = Mock(register_broker=AsyncMock(return_value=Offset(10)))
    freshness = Freshness(quorum, lagging_metadata(), FakeClock())
    service = ControllerService(controller, quorum, freshness, ErrorResponder(quorum))
    request = pb.RegisterBrokerRequest(
        cluster_id=quorum.cluster_id,
        broker_id=3,
        incarnation_id=UUID(int=3).bytes,
        endpoints=[Endpoint(name="PLAINTEXT", host="localhost", port=9092)],
        stored=[pb.StoredTopic(topic_id=UUID(int=topic_id).bytes)],
    )
    response = await service.RegisterBroker(request, call_context())
    assert bool(response.strays) == is_foreign
    assert controller.register_broker.called != is_foreign


@pytest.mark.parametrize(
    ("broker_id", "broker_epoch", "is_held"),
    [(2, 2, True), (2, 1, False), (3, 3, False)],
    ids=["the registered process", "an earlier process", "an unknown broker"],
)
async def test_only_the_pings_of_the_registered_process_count(
    broker_id: int, broker_epoch: int, is_held: bool
) -> None:
    controller = MagicMock(metadata=lagging_metadata())
    request = pb.HoldRequest(broker_id=broker_id, broker_epoch=broker_epoch)
    responses = LivenessService(controller, port=0).Hold(request, call_context())
    assert (await anext(responses, None) is not None) == is_held
    assert controller.responding_to_pings.called == is_held
