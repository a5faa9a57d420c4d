"""Produce: an idempotent producer's batch does not overtake an earlier one."""

from pathlib import Path
from random import Random

import pytest

from broker.api.context import ConnectionState
from broker.replica import sequence_gaps
from broker.replica.producer_state import SEQUENCE_MAX
from klamm.common.errors import ErrorCode
from tests.unit.broker.api.produce_and_fetch import request, row, send
from tests.unit.broker.api.worlds import ME, Replicas, batch, partition_image

OK = ErrorCode.NONE
AGAIN = ErrorCode.NOT_ENOUGH_REPLICAS
OUT_OF_ORDER = ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def produce(
    replicas: Replicas,
    sequence: int,
    connection: ConnectionState | None = None,
    *,
    producer_id: int = 7,
    epoch: int = 0,
) -> ErrorCode:
    records = batch(b"a", producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
    return ErrorCode(row(send(replicas, request(records), connection=connection)).error_code)


def lead(replicas: Replicas, epoch: int = 1, *, has_enough_replicas: bool = True) -> None:
    image = partition_image(leader_epoch=epoch, partition_epoch=epoch, isr=(ME,))
    replicas.publish(image, configs={"min.insync.replicas": "1" if has_enough_replicas else "2"})


def new_connection() -> ConnectionState:
    return ConnectionState(trusts_max_timestamp=True)


@pytest.fixture
async def replicas(tmp_path: Path) -> Replicas:
    made = Replicas(tmp_path)
    lead(made)
    return made


@pytest.mark.parametrize(
    ("sequences", "codes"),
    [
        pytest.param([1, 0, 1], [AGAIN, OK, OK], id="the first batch went elsewhere"),
        pytest.param([0, 2, 1, 2], [OK, AGAIN, OK, OK], id="a later batch went elsewhere"),
        pytest.param([5, 5, 6], [AGAIN, OK, OK], id="a forgotten producer"),
        pytest.param([5, 6, 7, 5, 6, 7], [*[AGAIN] * 3, *[OK] * 3], id="with three in flight"),
        pytest.param([6, 5, 6, 5], [AGAIN, AGAIN, AGAIN, OK], id="and its earlier batch is late"),
        pytest.param([5, 6, 7, 7], [AGAIN, AGAIN, AGAIN, OK], id="and it gives up two batches"),
        pytest.param([0, 2, 2], [OK, AGAIN, OUT_OF_ORDER], id="a gap that stays"),
        pytest.param([SEQUENCE_MAX, SEQUENCE_MAX, 1, 0, 1], [AGAIN, OK, AGAIN, OK, OK], id="wrap"),
        pytest.param([*range(7), 0], [*[OK] * 7, OUT_OF_ORDER], id="an old batch is no gap"),
    ],
)
async def test_a_batch_after_a_gap_has_to_be_resent(
    replicas: Replicas, sequences: list[int], codes: list[ErrorCode]
) -> None:
    assert [produce(replicas, sequence) for sequence in sequences] == codes


async def test_a_new_epoch_begins_with_sequence_number_0(replicas: Replicas) -> None:
    assert produce(replicas, 0) is OK
    codes = [produce(replicas, sequence, epoch=1) for sequence in (1, 1, 0, 1)]
    assert codes == [AGAIN, OUT_OF_ORDER, OK, OK]


async def test_a_refusal_by_an_earlier_leadership_proves_nothing(replicas: Replicas) -> None:
    assert produce(replicas, 1) is AGAIN
    lead(replicas, epoch=3)
    assert [produce(replicas, sequence) for sequence in (1, 0, 1)] == [AGAIN, OK, OK]


async def test_a_copy_on_an_abandoned_connection_is_no_resend(replicas: Replicas) -> None:
    abandoned = new_connection()
    current = new_connection()
    codes = [produce(replicas, 1, connection) for connection in (current, abandoned, abandoned)]
    assert codes == [AGAIN] * 3


@pytest.mark.parametrize("seed", range(20))
async def test_no_gap_shows_while_too_few_replicas_come_and_go(
    replicas: Replicas, seed: int
) -> None:
    """librdkafka would renumber its batches after OUT_OF_ORDER_SEQUENCE_NUMBER."""
    rng = Random(seed)
    connection = new_connection()
    acknowledged = 0
    while acknowledged < 12:
        for sequence in range(acknowledged, acknowledged + rng.randint(1, 5)):
            lead(replicas, has_enough_replicas=rng.random() < 0.5)
            code = produce(replicas, sequence, connection)
            assert code is AGAIN or (code, sequence) == (OK, acknowledged)
            acknowledged += code is OK
    assert replicas.partition().log.end_offset == acknowledged


async def test_a_forgotten_refusal_costs_another_retry(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sequence_gaps, "PRODUCERS_MAX", 3)
    for producer_id in range(4):
        assert produce(replicas, 5, producer_id=producer_id) is AGAIN
    assert len(replicas.manager.sequence_gaps) == 3
    assert [produce(replicas, 5, producer_id=0) for _ in range(2)] == [AGAIN, OK]
