"""Checks in every run that no partition gets another leader while its leader holds a lease.

So a wrong lease is found even if no write with acks=1 happens to be lost. The check goes by the
roles of the replicas, which may lag behind the broker's image.
"""

from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from broker.control.session import BrokerSession
from broker.replica.manager import ReplicaManager
from tests.sim.planting import patched

if TYPE_CHECKING:
    from tests.sim.brokers.broker import SimBroker
    from tests.sim.brokers.world import BrokersWorld


class LeaseChecks:
    """Observes the sessions of one world's brokers."""

    def __init__(self, world: "BrokersWorld") -> None:
        self._world = world

    def installed(self) -> AbstractContextManager[None]:
        """During a block, check each new lease before it is used, and keep each broker's
        `cut_off_at_s` up to date."""
        world = self._world
        on_lease = ReplicaManager.on_lease
        in_session = vars(BrokerSession)["in_session"].fget

        def checked_on_lease(replicas: ReplicaManager) -> None:
            self.check(world.brokers[replicas.me])
            on_lease(replicas)

        def noted_in_session(session: BrokerSession) -> bool:
            if in_session(session):
                return True
            for broker in world.brokers.values():
                if broker.running and broker.running.session is session and not session.fenced:
                    broker.cut_off_at_s = world.loop.time()
            return False

        return patched(
            [
                (ReplicaManager, "on_lease", checked_on_lease),
                (BrokerSession, "in_session", property(noted_in_session)),
            ]
        )

    def check_all(self) -> None:
        for broker in self._world.brokers.values():
            self.check(broker)

    def check(self, broker: "SimBroker") -> None:
        if broker.running is None or not broker.running.session.has_lease:
            return
        topics = self._world.controllers.image.topics.by_id
        for replica in broker.running.replicas:
            topic = topics.get(replica.topic_id)
            index = replica.name.partition
            if replica.leader is None or topic is None or index >= len(topic.partitions):
                continue
            if (leader := topic.partitions[index].leader) != broker.id:
                why = f"{leader} leads {replica.name}, while {broker.id} has a lease"
                self._world.found(AssertionError(why))
