"""A leader that no follower reaches resigns, unless that could lose an acknowledged record."""

from pathlib import Path

import pytest

from broker.replica import resignation
from broker.replica.isr import IsrResponse
from klamm.common.errors import ErrorCode
from tests.unit.broker.api.produce_and_fetch import follow, request, row, send
from tests.unit.broker.api.worlds import ME, THREE, TWO, Replicas, batch, partition_image

SILENCE_MS = 10_500
"""Ten seconds, plus the default time for which a follower's fetch waits at the leader."""


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    leading = Replicas(tmp_path)
    leading.publish(partition_image())
    return leading


async def has_resigned_after(replicas: Replicas, elapsed_ms: int) -> bool:
    replicas.clock.now_ms += elapsed_ms
    context = replicas.manager._context
    await resignation.resign_if_unreachable([replicas.partition()], replicas.config, context)
    return [change.isr for change, _ in replicas.proposals.asked] == [(TWO, THREE)]


@pytest.mark.parametrize("event", ["fetch", "election", "new partition", "no session"])
async def test_the_silence_is_counted_again_after(replicas: Replicas, event: str) -> None:
    replicas.session.in_session = event != "no session"
    assert not await has_resigned_after(replicas, SILENCE_MS - 1)
    replicas.session.in_session = True
    if event == "fetch":
        follow(replicas, TWO, 0)
    elif event == "new partition":
        replicas.publish(partition_image(), partition_image(1))
    elif event == "election":
        replicas.publish(partition_image(leader_epoch=2, partition_epoch=2))
    assert not await has_resigned_after(replicas, SILENCE_MS - 1)
    assert await has_resigned_after(replicas, 1)


@pytest.mark.parametrize(
    "keys",
    [
        {"klamm_fast_failover_enable": "false"},
        {"min_insync_replicas": "3"},
        {"replica_fetch_wait_max_ms": "5000"},
    ],
    ids=str,
)
async def test_settings_that_keep_the_leader(tmp_path: Path, keys: dict[str, str]) -> None:
    replicas = Replicas(tmp_path, **keys)
    replicas.publish(partition_image())
    assert not await has_resigned_after(replicas, SILENCE_MS)


@pytest.mark.parametrize("acks", [0, 1])
async def test_it_stays_until_early_acks_are_replicated(replicas: Replicas, acks: int) -> None:
    send(replicas, request(batch(b"a"), acks=acks))
    follow(replicas, TWO, 1)
    assert not await has_resigned_after(replicas, SILENCE_MS)
    follow(replicas, THREE, 1)
    assert await has_resigned_after(replicas, SILENCE_MS)


@pytest.mark.parametrize("error", [ErrorCode.INELIGIBLE_REPLICA, ErrorCode.NEW_LEADER_ELECTED])
async def test_acks_1_waits_for_the_isr_whatever_the_controller_responds(
    replicas: Replicas, error: ErrorCode
) -> None:
    """Even after a refusal, the controller could accept a delayed copy of the request."""
    assert await has_resigned_after(replicas, SILENCE_MS)
    ((_, respond),) = replicas.proposals.asked
    respond(IsrResponse(error=error))
    write = send(replicas, request(batch(b"a"), acks=1))
    replicas.manager.on_lease()
    assert not write.done()
    replicas.publish(partition_image(leader=TWO, leader_epoch=2, isr=(TWO, THREE)))
    assert row(await write).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_a_resignation_ends_when_a_follower_is_fenced(replicas: Replicas) -> None:
    assert await has_resigned_after(replicas, SILENCE_MS)
    replicas.publish(partition_image(isr=(ME, TWO), partition_epoch=2))
    assert row(send(replicas, request(batch(b"a"), acks=1))).base_offset == 0


async def test_it_stays_with_records_of_an_earlier_epoch_that_are_not_committed(
    replicas: Replicas,
) -> None:
    """The log does not say whether their leader has acknowledged them with acks=1."""
    replicas.partition().append_as_leader(batch(b"a"), requires_min_isr=True)
    replicas.publish(partition_image(leader_epoch=2, partition_epoch=2))
    assert not await has_resigned_after(replicas, SILENCE_MS)
