"""A broker that registers again in the same process, or whose controllers are restored while it
runs, gets the same checks as one that starts."""

import asyncio

import pytest

from broker.replica.disk.last_use import BROKER_EPOCH, parse_epoch
from klamm import node
from klamm.common.ids import NO_NODE, Epoch, Offset
from tests.deadline import wait_until
from tests.unit.broker.api.worlds import ME, TWO, Replicas, partition_image
from tests.unit.broker.replica.brokers import (
    ELSEWHERE,
    STRAY,
    append,
    directories,
    fill,
    kept,
    register,
    restarted,
)

NEXT_EPOCH = Offset(99)
WENT_ON = partition_image(leader=TWO, leader_epoch=5, isr=(TWO,))._replace(unclean_epoch=Epoch(3))
"""The partition went on without the records here."""


@pytest.fixture(params=["starts", "registers again", "is restored"])
async def interrupted(replicas: Replicas, request: pytest.FixtureRequest) -> Replicas:
    """A broker with a record, whose next image has another history."""
    fill(replicas)
    replicas.losses.reported.clear()
    if request.param == "starts":
        replicas = await restarted(replicas)
    if request.param != "is restored":
        replicas.session.broker_epoch = NEXT_EPOCH
    register(replicas, replicas.session.broker_epoch)
    return replicas


def test_records_that_a_follower_would_truncate_become_a_stray(interrupted: Replicas) -> None:
    interrupted.publish(WENT_ON)
    assert kept(interrupted) == [STRAY]
    assert interrupted.partition().log.end_offset == 0
    assert interrupted.partition().fetch_position() is not None


def test_records_become_a_stray_only_once_the_partition_has_a_leader(interrupted: Replicas) -> None:
    interrupted.publish(WENT_ON._replace(leader=NO_NODE, isr=(), leader_epoch=Epoch(4)))
    assert kept(interrupted) == ["orders-0"]
    interrupted.publish(WENT_ON)
    assert kept(interrupted) == [STRAY]


async def test_records_become_a_stray_if_the_broker_restarts_while_it_waits_for_a_leader(
    interrupted: Replicas,
) -> None:
    interrupted.publish(WENT_ON._replace(leader=NO_NODE, isr=(), leader_epoch=Epoch(4)))
    again = await restarted(interrupted)
    register(again, again.session.broker_epoch)
    again.publish(WENT_ON)
    assert kept(again) == [STRAY]


def test_records_are_served_if_this_broker_is_elected(interrupted: Replicas) -> None:
    interrupted.publish(WENT_ON._replace(leader=NO_NODE, isr=(), leader_epoch=Epoch(4)))
    interrupted.publish(WENT_ON._replace(leader=ME, isr=(ME,)))
    append(interrupted, b"more")
    assert interrupted.partition().log.end_offset == 2
    interrupted.remove()
    assert kept(interrupted) == [], "the new history is followed by now"


def test_an_eligible_replica_gives_that_up_before_it_is_set_aside(interrupted: Replicas) -> None:
    interrupted.publish(WENT_ON._replace(elr=(ME,)))
    assert interrupted.losses.reported == [(0, None, True)]
    assert (kept(interrupted), interrupted.manager.followed_count) == (["orders-0"], 0)
    interrupted.publish(WENT_ON)
    assert kept(interrupted) == [STRAY]


def test_a_partition_that_has_moved_becomes_a_stray(interrupted: Replicas) -> None:
    interrupted.publish(ELSEWHERE)
    assert kept(interrupted) == [STRAY]


def test_a_missing_partition_is_reported_before_it_is_created(interrupted: Replicas) -> None:
    interrupted.losses.are_all_received = False
    interrupted.publish(partition_image(leader_epoch=5), partition_image(1, leader_epoch=5))
    assert interrupted.losses.reported == [(1, None, True)]
    assert directories(interrupted) == ["orders-0"]


def test_an_image_with_another_registration_takes_all_roles_and_changes_no_file(
    replicas: Replicas,
) -> None:
    """It may be that of another process, or this one's own, whose response is late."""
    fill(replicas)
    register(replicas, NEXT_EPOCH)
    replicas.publish(WENT_ON, partition_image(1))
    assert not replicas.partition().is_usable
    assert (directories(replicas), replicas.manager.followed_count) == (["orders-0"], 0)


def test_configs_that_have_changed_meanwhile_apply(replicas: Replicas) -> None:
    fill(replicas)
    register(replicas, NEXT_EPOCH)
    replicas.publish(partition_image(), configs={"retention.ms": "7"})
    replicas.session.broker_epoch = NEXT_EPOCH
    replicas.publish(partition_image(leader_epoch=5))
    assert replicas.partition().config.retention_ms == 7


async def test_it_is_ready_again_only_after_its_new_epoch_and_its_losses(
    replicas: Replicas,
) -> None:
    fill(replicas)
    running = asyncio.create_task(replicas.manager.run())
    await wait_until(lambda: replicas.session.times_ready == 1)
    replicas.session.broker_epoch = NEXT_EPOCH
    register(replicas, NEXT_EPOCH)
    replicas.losses.are_all_received = False
    replicas.publish(partition_image(leader_epoch=5))
    path = replicas.directory / BROKER_EPOCH
    await wait_until(lambda: parse_epoch(path.read_bytes()) == NEXT_EPOCH)
    assert replicas.session.times_ready == 1
    replicas.losses.are_all_received = True
    replicas.manager.checkpoints.on_losses_received()
    await wait_until(lambda: replicas.session.times_ready == 2)
    await node.cancel_and_wait([running])
