"""All voters lose power at once, on disks that write unsynced sectors in any order.

The logs may then lack a batch while later ones are there. No acknowledged record is lost with it,
so the quorum must recover by itself, with all of them.
"""

import asyncio
from pathlib import Path

from controller.quorum.disk.startup_recovery import METADATA_LOG
from klamm.common.ids import Offset
from klamm.storage.damaged_batch import whole_batch_in
from klamm.storage.verify import find_damage
from tests.sim.driver.clients import Clients
from tests.sim.driver.settling import settle
from tests.sim.driver.world import DriverWorld, Node

SLOW_S = (0.05, 0.15)
"""Duration of a sync. It is long, so that many records are written meanwhile."""
UNSYNCED_BYTES = 5_000
VALUE_BYTES = 400
"""A batch is about as large as a sector."""


def last_segment(disk: dict[Path, bytes]) -> tuple[Path, bytes]:
    found = [
        path_and_data
        for path_and_data in disk.items()
        if path_and_data[0].match(f"{METADATA_LOG}/*.log")
    ]
    return found[-1]


def has_hole(node: Node) -> bool:
    """Whether the last segment lacks a batch but has a later one."""
    path, content = last_segment(node.files.durable())
    damage = find_damage(content, Offset(int(path.stem)), epochs_checksummed=True)
    return damage is not None and whole_batch_in(content[damage[0] :], Offset(0)) is not None


def unsynced_bytes(node: Node) -> int:
    path, content = last_segment(node.files.snapshot())
    durable = node.files.durable().get(path, b"")
    return len(content.rstrip(b"\0")) - len(durable.rstrip(b"\0"))


async def write_much(world: DriverWorld, clients: Clients) -> None:
    """Propose records every few milliseconds to a node that claims to lead, until cancelled."""
    while True:
        await asyncio.sleep(world.rng.uniform(0.001, 0.01))
        for node in world.nodes:
            if node.claims:
                clients.propose(node, value_bytes=VALUE_BYTES)


async def all_lose_power(world: DriverWorld) -> int:
    """Run the scenario, and return the number of disks that lacked a batch but had a later one."""
    clients = Clients(world)
    history = world.history
    for node in world.nodes:
        node.files.scatters = True
        node.start()
    work = world.loop.create_task(write_much(world, clients))
    await world.until(lambda: len(history.acknowledged) > 50, 10.0, "leader at the start")
    # By now, some nodes have written their quorum-bounds, and some have not.
    await world.watch((work,), world.rng.uniform(0.0, 3.0))
    world.loop.disk_s.update({str(node.id): SLOW_S for node in world.nodes})
    await world.until(
        lambda: (
            sum(unsynced_bytes(node) > UNSYNCED_BYTES for node in world.nodes) > world.size // 2
        ),
        5.0,
        "majority with much that is not synced",
    )
    work.cancel()
    for node in world.nodes:
        node.cut_power()
    disks_with_holes = sum(has_hole(node) for node in world.nodes)
    world.loop.disk_s.clear()
    for node in world.nodes:
        node.start()
    await world.until(lambda: all(node.running for node in world.nodes), 5.0, "start of all")
    assert not any(node.quorum and node.quorum.recovering for node in world.nodes)
    await settle(world, clients)
    return disks_with_holes
