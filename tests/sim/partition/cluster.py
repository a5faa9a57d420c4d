"""Three brokers with one partition. This module is their controller and their network."""

from dataclasses import replace

from broker.replica.isr import IsrResponse
from klamm.common.errors import ErrorCode
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.common.persistent_map import Map
from klamm.metadata.image import MetadataImage, PartitionImage, TopicImage, TopicsImage
from klamm.metadata.records import ResourceType
from tests.clock import FakeClock
from tests.sim.partition.consumer import ALL_BYTES
from tests.sim.partition.model import Model, Settings
from tests.sim.partition.node import Node, SteppedLoop
from tests.unit.broker.api.worlds import TOPIC, TOPIC_ID, Delta, broker, publish
from tests.unit.broker.replica.brokers import response_to_fetch

NODE_IDS = NodeId(1), NodeId(2), NodeId(3)
FETCHES_MAX = 500
"""Within this many, a follower must have caught up."""


class Cluster:
    """At first, broker 1 leads and broker 2 follows. `min.insync.replicas` is 1, and elections are
    clean."""

    def __init__(self, settings: Settings, keys_max: int, clock: FakeClock) -> None:
        self.model = Model()
        self.loop = SteppedLoop()
        self.settings = settings
        self.nodes = {node_id: Node(node_id, self.loop, clock, keys_max) for node_id in NODE_IDS}
        self.image = PartitionImage(
            partition=0,
            replicas=NODE_IDS[:2],
            isr=NODE_IDS[:2],
            leader=NODE_IDS[0],
            leader_epoch=Epoch(0),
            partition_epoch=0,
        )
        self.publish()

    @property
    def leader(self) -> Node:
        return self.nodes[self.image.leader]

    @property
    def replicas(self) -> list[Node]:
        return [self.nodes[node_id] for node_id in self.image.replicas]

    @property
    def followers(self) -> list[Node]:
        """Those that are not away."""
        return [node for node in self.replicas if node is not self.leader and not node.is_away]

    def publish(self) -> None:
        """Give all brokers that are not away the present metadata."""
        self.image = self.image._replace(partition_epoch=self.image.partition_epoch + 1)
        topic = TopicImage(topic_id=TOPIC_ID, name=TOPIC, partitions=(self.image,))
        brokers = {
            node.id: replace(
                broker(node.id), broker_epoch=Offset(node.broker_epoch), fenced=node.is_away
            )
            for node in self.nodes.values()
        }
        resource = ResourceType.TOPIC, TOPIC
        image = MetadataImage(
            brokers=Map(brokers),
            topics=TopicsImage(Map({TOPIC_ID: topic}), Map({TOPIC: TOPIC_ID})),
            configs=Map(
                {
                    resource: Map(dict(self.settings.own)),
                    (ResourceType.BROKER, ""): Map({"min.insync.replicas": "1"}),
                }
            ),
        )
        for node in self.nodes.values():
            if not node.is_away:
                changed = {resource} if node.settings != self.settings else set()
                node.settings = self.settings
                publish(node.manager, Delta({TOPIC_ID: topic}, {}, {**brokers}, changed), image)
                node.save_offsets_if_due()
        self.note_committed()

    def note_committed(self) -> None:
        self.model.committed = max(self.model.committed, self.leader.partition.high_watermark)

    def elect(self, node: Node) -> None:
        """Begin a leader epoch. To be followed by `publish`."""
        self.image = self.image._replace(
            leader=node.id, leader_epoch=Epoch(self.image.leader_epoch + 1)
        )
        if node.replica is not None:  # Otherwise it has led before its restart.
            epochs = node.partition.log.epochs
            self.model.on_new_leader(epochs.end_offset, lambda at: epochs.epoch_at(Offset(at)))

    def remove_from_isr(self, node: Node) -> bool:
        """Returns False if it is the last member, and stays. To be followed by `publish`."""
        others = tuple(node_id for node_id in self.image.isr if node_id != node.id)
        if others:
            self.image = self.image._replace(isr=others)
            if node is self.leader:
                self.elect(self.nodes[others[0]])
        return bool(others)

    def fetch(self, node: Node, max_bytes: int = ALL_BYTES) -> None:
        """One fetch of a follower, and the change of the ISR that it may lead to."""
        node.partition.queue_flush(lambda: None)  # As the fetcher does: a batch may wait for it.
        answer, records = response_to_fetch(
            self.leader.partition, node.partition, node.id, node.broker_epoch, max_bytes
        )
        self.note_committed()
        code = node.partition.on_fetch_response(answer, records)
        assert code is ErrorCode.NONE, f"broker {node.id} cannot apply {answer}: {code.name}"
        node.save_offsets_if_due()
        self._accept_proposals()

    def _accept_proposals(self) -> None:
        proposals = self.leader.proposals.asked
        while proposals:
            change, on_answer = proposals.pop(0)
            if change.partition_epoch != self.image.partition_epoch:
                on_answer(IsrResponse(error=ErrorCode.INVALID_UPDATE_VERSION))
                continue
            self.image = self.image._replace(isr=change.isr)
            self.publish()

    def replicate(self) -> None:
        """Let all followers that are not away catch up."""
        end = len(self.model.entries)
        for _ in range(FETCHES_MAX):
            for node in self.followers:
                self.fetch(node)
            if self.model.committed == end and all(map(self._has_caught_up, self.followers)):
                return
        raise AssertionError(f"the followers do not catch up: {self.image}")

    def _has_caught_up(self, node: Node) -> bool:
        return node.id in self.image.isr and node.partition.high_watermark == self.model.committed
