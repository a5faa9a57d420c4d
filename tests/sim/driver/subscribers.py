"""Brokers that follow the metadata log of the simulated quorum.

Their subscription, their search for the active controller and their loader are the real code, and
so is the controllers' side of it. They have no partitions and send no heartbeats.
"""

import asyncio
from typing import TYPE_CHECKING
from uuid import UUID

from broker.control.metadata_subscription import MetadataFollower
from klamm.common.ids import NodeId, Offset
from klamm.controller_client.controllers import Controllers
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.loader import MetadataLoader
from tests.sim.driver.disks import CLUSTER
from tests.sim.driver.transport import SimulatedTransport
from tests.sim.driver.world import DriverWorld, Node

if TYPE_CHECKING:
    from tests.sim.driver.states import Truth


class Subscriber:
    """A broker's process, which can be restarted. It then has no metadata."""

    def __init__(self, world: DriverWorld, node_id: int) -> None:
        self.id = node_id
        self._world = world
        self._bootstrap = [node.address for node in world.nodes]
        """Nobody updates this list when controllers move or are replaced."""
        self._starts = 0
        self._incarnation = ""
        self._loader = MetadataLoader()
        self._unchecked: list[MetadataImage] = []
        """The images that were published since the last `check`."""

    @property
    def applied(self) -> Offset:
        """The end offset of the metadata that it has applied."""
        return self._loader.end.offset

    def restart(self) -> None:
        world = self._world
        if self._incarnation:
            world.loop.kill(self._incarnation)
            world.network.died(self._incarnation, silently=False)
        self._starts += 1
        self._incarnation = f"{self.id}.{self._starts}"
        self._loader = MetadataLoader((self,))
        world.tell("start", self._incarnation)
        world.network.spawn(self._incarnation, self._run)

    async def catch_up(self, limit_s: float) -> None:
        """Wait until it has applied all that is committed now. Raises an AssertionError after
        `limit_s`."""
        end = self._world.history.end
        what = f"change applied by broker {self.id}"
        await self._world.until(lambda: self.applied >= end, limit_s, what)

    def reaches(self, controller: Node) -> bool:
        network = self._world.network
        links = ((self.id, controller.host), (controller.host, self.id))
        return not any(network.is_cut(*link) for link in links)

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        self._unchecked.append(image)

    def check(self, truth: "Truth") -> None:
        """Check that each image was that of the committed records up to its offset. The leader may
        send a record before it has applied it, so the latest images may have to wait."""
        while self._unchecked and self._unchecked[0].provenance.offset <= self._world.history.end:
            image = self._unchecked.pop(0)
            expected = truth.image_at(image.provenance.offset)
            assert image == expected, f"broker {self.id} has another state"

    async def _run(self) -> None:
        world = self._world
        transport = SimulatedTransport(world.network, self.id, self._incarnation, CLUSTER)
        controllers = Controllers(self._bootstrap, transport)
        follower = MetadataFollower(
            controllers,
            self._loader,
            cluster_id=CLUSTER,
            node_id=NodeId(self.id),
            directory_id=UUID(int=self.id),
        )
        await asyncio.gather(follower.run(), controllers.discovery.keep_refreshing())
