"""Checks whether logs have lost records since the broker last used them, and reports the losses.

    checkpoints, directory ──▶ evidence ──▶ loss_verdict ──▶ a report to the controllers

All logs are checked when the broker's new registration first appears in the metadata. A log that
could not be opened at that point is checked again once it opens.
"""

from collections.abc import Callable, Iterable

from broker.replica import loss_verdict
from broker.replica.context import ReplicaContext
from broker.replica.directory_state import Assignment, Directory
from broker.replica.disk.checkpoints import Checkpoints
from broker.replica.disk.last_use import LastUse
from broker.replica.loss_verdict import LossVerdict, ReplicaStatus
from klamm.common.ids import TopicId, TopicPartition
from klamm.metadata.image import TopicImage
from klamm.metadata.strays import summarize_by_topic
from klamm.telemetry.logs import logger

_log = logger(__name__)


class LossDetector:
    """Checks one broker's logs for lost records."""

    def __init__(
        self,
        checkpoints: Checkpoints,
        last_use: LastUse,
        context: ReplicaContext,
        directory_of: Callable[[TopicPartition], Directory],
    ) -> None:
        self._checkpoints = checkpoints
        self._last_use = last_use
        self._context = context
        self._directory_of = directory_of
        self._damaged_logs: set[tuple[TopicPartition, TopicId]] = set()
        """The logs whose verdict at the check was DAMAGED, until a replica uses them."""

    def check_all(self, topics: Iterable[TopicImage]) -> None:
        """Check the logs of all partitions of these topics that are assigned to this broker."""
        me = self._context.me
        replaced_partitions: list[TopicPartition] = []
        for topic in topics:
            for partition in topic.partitions:
                name = TopicPartition(topic.name, partition.partition)
                if me not in partition.replicas:
                    continue
                self.check(name, Assignment(topic.topic_id, partition))
                if partition.replicas == (me,) and partition.awaits_unclean_election:
                    replaced_partitions.append(name)
        if replaced_partitions:
            _log.warning(
                "this broker's log directory has changed. Partitions with no other replica "
                "continue with whatever records the new directory holds; those in the old "
                "directory are lost",
                topics=summarize_by_topic(replaced_partitions),
            )
        self._checkpoints.on_checked(self._directory_of)

    def check(self, name: TopicPartition, assignment: Assignment) -> None:
        """Judge a log by what was saved before startup, and report any loss that matters."""
        topic_id, image = assignment
        evidence = self._checkpoints.evidence(name, assignment, self._directory_of(name))
        if loss_verdict.judge(evidence) is LossVerdict.DAMAGED:
            self._damaged_logs.add((name, topic_id))
        active = self._last_use.active_among(image.replicas)
        status = ReplicaStatus.of(image, self._context.me)._replace(previously_active=active)
        self._context.report_loss(name, topic_id, evidence, status)

    def pop_damaged(self, name: TopicPartition, topic_id: TopicId) -> bool:
        """Whether the check found a log DAMAGED. The caller takes over remembering that."""
        is_damaged = (name, topic_id) in self._damaged_logs
        self._damaged_logs.discard((name, topic_id))
        return is_damaged
