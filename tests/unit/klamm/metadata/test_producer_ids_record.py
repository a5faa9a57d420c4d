"""The most frequent record is encoded and applied by faster code, with the same result."""

import random
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.metadata.codec import to_proto
from klamm.metadata.delta import replay
from klamm.metadata.records import ProducerIdsRecord
from klamm.v1 import records_pb2 as pb
from tests.unit.klamm.metadata.histories import history


@pytest.mark.slow
@given(st.integers(-1, 2**31 - 1), st.integers(-1, 2**63 - 1), st.integers(0, 2**63 - 1))
def test_the_record_has_the_same_bytes(
    broker_id: int, broker_epoch: int, next_producer_id: int
) -> None:
    record = ProducerIdsRecord(NodeId(broker_id), Offset(broker_epoch), next_producer_id)
    of_parts = pb.MetadataRecord(
        producer_ids=pb.ProducerIdsRecord(
            broker_id=broker_id, broker_epoch=broker_epoch, next_producer_id=next_producer_id
        )
    )
    made = to_proto(record).SerializeToString(deterministic=True)
    assert made == of_parts.SerializeToString(deterministic=True)


def test_nothing_else_in_the_image_changes() -> None:
    _, image = history(random.Random("producer ids"), 100)
    end = OffsetAndEpoch(Epoch(9), Offset(image.provenance.offset + 1))
    next_id = image.next_producer_id + 1_000
    after = replay(image, (ProducerIdsRecord(NodeId(1), Offset(0), next_id),), end)
    assert after == replace(image, provenance=end, next_producer_id=next_id)
    assert after.topics is image.topics
