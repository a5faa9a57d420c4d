"""The check that a quorum without faults commits again, and has lost nothing."""

from tests.sim.driver.clients import Clients
from tests.sim.driver.world import DriverWorld
from tests.sim.linearizability import agree_with_positions

PEACE_S = 10.0
"""Maximum time until a proposal is committed and all nodes know it. It mostly takes two seconds."""


async def settle(world: DriverWorld, clients: Clients) -> None:
    """Wait until a proposal is acknowledged and every node is up to date; then check that no
    acknowledged record is lost, and that the history is linearizable."""
    history = world.history
    known = len(history.acknowledged)

    def acknowledged() -> bool:
        world.start_all()
        for node in world.nodes:
            if node.claims and len(history.acknowledged) == known:
                clients.propose(node)
        return len(history.acknowledged) > known

    await world.until(acknowledged, PEACE_S, "proposal acknowledged in peace")

    def up_to_date() -> bool:
        world.start_all()
        return all(node.running and node.recorder.end == history.end for node in world.nodes)

    await world.until(up_to_date, PEACE_S, "node up to date in peace")
    for value, end in history.acknowledged.items():
        assert history.place.get(value) == end, f"{value!r} is lost"
    wrong = agree_with_positions(clients.operations)
    assert wrong is None, wrong
