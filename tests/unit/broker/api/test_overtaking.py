"""Produce: the second batch of a new idempotent producer does not overtake a refused first one."""

from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import pytest

from broker.replica.follower import PartitionResponse
from broker.replica.refused_batches import GIVE_UP_AFTER_MS
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, Offset, TopicId
from klamm.storage.record_batch import assign_offsets
from tests.unit.broker.api.produce_and_fetch import request, row, send
from tests.unit.broker.api.worlds import (
    ME,
    THREE,
    TOPIC_ID,
    TWO,
    Replicas,
    batch,
    partition_image,
)

WAIT = ErrorCode.NOT_ENOUGH_REPLICAS


def records(sequence: int) -> memoryview:
    return batch(b"a", producer_id=7, producer_epoch=0, base_sequence=sequence)


def produce(replicas: Replicas, sequence: int, version: int = 11) -> ErrorCode:
    sent = request(records(sequence))
    sent.topic_data[0].topic_id = TOPIC_ID if version >= 13 else UUID(int=0)
    return ErrorCode(row(send(replicas, sent, version)).error_code)


def lead(replicas: Replicas, topic_id: TopicId = TOPIC_ID) -> None:
    """Lead alone, and append a record of another producer."""
    image = partition_image(leader_epoch=2, partition_epoch=2, isr=(ME,))
    replicas.publish(image, topic_id=topic_id, configs={})
    assert row(send(replicas, request(batch(b"other")))).error_code == ErrorCode.NONE


def follow(replicas: Replicas) -> None:
    replicas.publish(partition_image(leader=TWO))


def be_no_replica(replicas: Replicas) -> None:
    replicas.publish(partition_image(leader=TWO, replicas=(TWO, THREE)))


def lack_replicas(replicas: Replicas) -> None:
    replicas.publish(partition_image(isr=(ME,)), configs={"min.insync.replicas": "2"})


@pytest.mark.parametrize(
    ("cause", "version", "code"),
    [
        (follow, 11, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (be_no_replica, 11, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (lack_replicas, 11, ErrorCode.NOT_ENOUGH_REPLICAS),
        (lambda _: None, 11, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (lambda _: None, 13, ErrorCode.UNKNOWN_TOPIC_ID),
    ],
)
async def test_the_second_batch_waits_for_the_first(
    tmp_path: Path, cause: Callable[[Replicas], None], version: int, code: ErrorCode
) -> None:
    replicas = Replicas(tmp_path)
    cause(replicas)
    assert produce(replicas, 0, version) == code
    lead(replicas)
    found = [produce(replicas, sequence, version) for sequence in (1, 0, 1)]
    assert found == [WAIT, ErrorCode.NONE, ErrorCode.NONE]


async def test_a_producer_that_gives_up_the_first_batch_can_go_on(tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    follow(replicas)
    produce(replicas, 0)
    lead(replicas)
    assert produce(replicas, 1) == WAIT
    replicas.clock.now_ms += GIVE_UP_AFTER_MS
    assert produce(replicas, 1) == ErrorCode.NONE


async def test_the_refusal_ends_when_the_batch_is_replicated(tmp_path: Path) -> None:
    """So the producer does not wait when it is unknown again, as in a topic that is created
    again."""
    replicas = Replicas(tmp_path)
    follow(replicas)
    produce(replicas, 0)
    follower = replicas.partition()
    fetched = records(0)
    position = follower.fetch_position()
    assert position is not None
    assign_offsets(fetched, Offset(0), Epoch(1))
    response = PartitionResponse(position=position, has_records=True, high_watermark=Offset(1))
    assert follower.on_fetch_response(response, fetched) is ErrorCode.NONE
    lead(replicas, TopicId(UUID(int=5)))
    assert produce(replicas, 1) == ErrorCode.NONE
