"""The conversion of the metadata to protobuf."""

from typing import Any

import pytest

from controller.server import responses
from klamm.common.ids import Epoch, NodeId
from klamm.metadata.records import PartitionImage
from klamm.v1 import metadata_pb2 as pb

HEALTHY = PartitionImage(
    partition=7,
    replicas=(NodeId(1), NodeId(2), NodeId(3)),
    isr=(NodeId(1),),
    leader=NodeId(1),
    leader_epoch=Epoch(4),
    partition_epoch=5,
)


@pytest.mark.parametrize(
    ("changes", "offline_reason", "expected"),
    [
        ({}, "", {}),
        ({}, "why", {"offline_reason": "why"}),
        ({"elr": (2,)}, "", {"eligible_leader_replicas": [2]}),
        ({"adding": (3,)}, "", {"adding_replicas": [3]}),
        ({"removing": (2,)}, "", {"removing_replicas": [2]}),
        (
            {"adding": (2, 3), "removing": (2,)},
            "",
            {"adding_replicas": [3], "removing_replicas": [2]},
        ),
    ],
)
def test_each_rare_field_of_a_partition_is_filled_by_itself(
    changes: dict[str, Any], offline_reason: str, expected: dict[str, Any]
) -> None:
    message = pb.Partition()
    responses.fill_partition(message, HEALTHY._replace(**changes), offline_reason)
    assert message == pb.Partition(
        partition=7,
        leader_id=1,
        leader_epoch=4,
        partition_epoch=5,
        replicas=[1, 2, 3],
        isr=[1],
        **expected,
    )
