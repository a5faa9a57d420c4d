"""Describes a cluster's `Health` in words, for both `klamm status` and the web console."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from klamm.common.formatting import format_count, join_names
from klamm.config.restore_keys import PAUSE_NOTE
from klamm.quorum_status import wording
from klamm.quorum_status.periodic_task import REPAIR_GUIDE
from klamm.quorum_status.reasons import NoLeaderReason
from klamm.quorum_status.status import QuorumState, QuorumStatus
from klamm.security.wording import OPEN_PORT_NOTE, ignored_acls_note
from klamm_tools.admin_client.controllers import are_secured
from klamm_tools.admin_client.health import Answer, Health, Metadata, Tolerance, Writes

if TYPE_CHECKING:
    from klamm.v1.metadata_pb2 import DescribeClusterResponse

NAMES_MAX = 6
"""The most nodes that a sentence names. The JSON lists all of them."""

TOPIC_NAMES_MAX = 3
"""The most topics that a sentence names."""


def to_json(health: Health, quorum: QuorumStatus) -> dict[str, dict[str, Any]]:
    """Return the fields of `health`, adding a `question`, a short `headline` and a `detail` of
    whole sentences to each of its three answers. `quorum` is the status that was assessed."""
    return {
        "metadata": {
            "question": "Can metadata change?",
            "headline": health.metadata.answer.capitalize(),
            "detail": " ".join(_metadata_sentences(health.metadata, quorum)),
            **asdict(health.metadata),
        },
        "writes": {
            "question": "Can records be written?",
            "headline": health.writes.answer.capitalize(),
            "detail": " ".join(_writes_sentences(health.writes, health.metadata)),
            **asdict(health.writes),
        },
        "tolerance": {
            "question": "Can it survive more failures?",
            "headline": _tolerance_headline(health),
            "detail": " ".join(_tolerance_sentences(health)),
            **asdict(health.tolerance),
        },
    }


def controller_notes(quorum: QuorumStatus) -> list[str]:
    """Return sentences on why controllers have no vote or no leader, without repetitions."""
    explainer = quorum.explainer
    # Every voter reports a claim that blocks the election, each under its own name.
    repeating = [
        view.id
        for view in quorum.survey.views
        if view.no_leader is not None
        and view.no_leader.reason is NoLeaderReason.BEHIND_BROKER
        and view is not explainer
    ]
    return list(dict.fromkeys(map(wording.sentence, wording.notes(quorum, explained=repeating))))


def cluster_notes(cluster: "DescribeClusterResponse", quorum: QuorumStatus) -> list[str]:
    """Return the notes that follow the three answers."""
    notes = [
        PAUSE_NOTE if cluster.is_expiry_paused else "",
        OPEN_PORT_NOTE if cluster.is_port_open and are_secured(cluster.brokers) else "",
        ignored_acls_note(cluster.acl_ignoring_broker_ids),
    ]
    return [*filter(None, notes), *imbalance(cluster, quorum)]


def imbalance(cluster: "DescribeClusterResponse", quorum: QuorumStatus) -> list[str]:
    """Return a note on when leadership evens out, if brokers have returned but do not lead yet."""
    if cluster.under_replicated_partition_count or not cluster.non_preferred_leader_count:
        return []
    if quorum.resigned_brokers:
        outlook = (
            f"Automatic rebalancing skips {_join_brokers(quorum.resigned_brokers)}, which "
            "resigned after being cut off from other brokers. Once the network is repaired"
        )
    else:
        outlook = "By default, leadership is rebalanced every 5 minutes. To do that sooner"
    note = (
        f"{_partitions_have(cluster.non_preferred_leader_count)} a leader other than the "
        f"preferred replica. {outlook}, see `kafka-leader-election --help`."
    )
    return [note]


def _metadata_sentences(metadata: Metadata, quorum: QuorumStatus) -> Iterator[str]:
    if quorum.leader is not None:
        yield f"The active controller is {quorum.leader.name}, in epoch {quorum.epoch}."
    elif quorum.state is QuorumState.NO_RESPONSE:
        yield "No active controller can be reached."
    elif quorum.state is QuorumState.UNCONFIRMED_LEADER:
        yield "No majority confirms the last leader. An election may be under way."
    elif quorum.state is QuorumState.NO_LEADER:
        yield "The quorum has not elected a leader yet."
    elif quorum.electable:  # The controllers that did not respond may only be out of our reach.
        yield "The controllers that respond cannot reach a majority."
    else:
        yield "The quorum has no majority."
    if failing := metadata.failing_tasks:
        subject = "task {} keeps" if len(failing) == 1 else "tasks {} keep"
        yield f"But its periodic {subject.format(join_names(failing))} failing."
        yield f"Its log has the error; to repair the cause, see {REPAIR_GUIDE}."
    if not 0 < metadata.voters_needed < len(metadata.bring_back):
        yield from _bring_back_sentences(metadata.bring_back)
    elif metadata.voters_needed == 1:
        yield f"Bring back {' or '.join(metadata.bring_back)}."
    else:
        yield f"Bring back {metadata.voters_needed} of {join_names(metadata.bring_back)}."


def _writes_sentences(writes: Writes, metadata: Metadata) -> Iterator[str]:
    partitions = writes.partitions
    if partitions is None and (writes.unresponsive or writes.stuck):
        if writes.unresponsive:
            yield _unresponsive_sentence(writes.unresponsive)
            yield "Writes may stall until then."
        yield from _stuck_sentences(writes.stuck)
        return
    if partitions is None and metadata.handles_failures:
        yield "The active controller has not described the partitions."
    elif partitions is None and metadata.answer is Answer.YES:
        yield "The active controller cannot fail over, so dead brokers may still lead partitions."
    elif partitions is None:
        yield "Writes may continue if the brokers are running, but no controller can confirm that."
    elif partitions.rejecting:
        affected = _format_fraction(partitions.rejecting, partitions.total)
        yield f"Writes with acks=all are expected to fail on {affected}:"
        causes = {
            "no leader": partitions.offline,
            "too few in-sync replicas": partitions.under_min_isr,
        }
        clauses = [
            f"{count} {'has' if count == 1 else 'have'} {cause}"
            for cause, count in causes.items()
            if count
        ]
        yield f"{', and '.join(clauses)}."
    elif writes.answer is Answer.NO:
        yield "No broker is active."
    elif not partitions.total:
        yield "There are no topics yet."
    else:
        all_partitions = _format_fraction(partitions.total, partitions.total)
        yield f"Writes with acks=all should work on {all_partitions}."
    if writes.unresponsive:
        yield _unresponsive_sentence(writes.unresponsive)
    yield from _stuck_sentences(writes.stuck)
    yield from _bring_back_sentences(writes.bring_back)
    if partitions is not None and partitions.offline:
        yield "See `klamm topics describe --unavailable-partitions`."
    elif writes.out_of_sync:
        lagging = join_names(writes.out_of_sync, at_most=NAMES_MAX)
        yield f"Replicas on {lagging} have yet to catch up."


def _unresponsive_sentence(names: Sequence[str]) -> str:
    subject = join_names(names, at_most=NAMES_MAX)
    if len(names) == 1:
        return f"{subject} has stopped responding, and will be fenced unless it returns."
    return f"{subject} have stopped responding, and will be fenced unless they return."


def _stuck_sentences(names: Sequence[str]) -> Iterator[str]:
    if not names:
        return
    subject = f"The metadata of {join_names(names, at_most=NAMES_MAX)} is stuck"
    if len(names) == 1:
        yield f"{subject}, so writes to the partitions that it leads may fail."
        yield "Look for the reason in its log."
    else:
        yield f"{subject}, so writes to the partitions that they lead may fail."
        yield "Look for the reason in their logs."


def _tolerance_headline(health: Health) -> str:
    tolerance = health.tolerance
    if health.writes.answer is Answer.NO:
        return "No"
    if tolerance.brokers is None:
        return "Unknown"
    counts = {"controller": tolerance.controllers, "broker": tolerance.brokers}
    spare = " and ".join(format_count(count, kind) for kind, count in counts.items() if count)
    if not spare:
        return "Unknown" if tolerance.controllers is None else "No"
    if tolerance.controllers is None:
        return f"It can lose {spare}"
    return f"Yes: {spare}" if all(counts.values()) else f"It can lose only {spare}"


def _tolerance_sentences(health: Health) -> Iterator[str]:
    partitions = health.writes.partitions
    if health.metadata.answer is Answer.NO:
        yield "Without an active controller, a broker that fails is not replaced."
    if partitions is None:
        return
    if health.writes.answer is Answer.NO:
        yield "Writes are already unavailable."
    if health.tolerance.controllers is None:
        yield "How many controllers may fail is unknown."
    if partitions.at_min_isr:
        yield f"{_partitions_have(partitions.at_min_isr)} no in-sync replica to spare."
    elif partitions.under_replicated and not partitions.rejecting:
        yield f"{_partitions_have(partitions.under_replicated)} replicas that are out of sync."
    if partitions.total and not partitions.under_replicated and not partitions.rejecting:
        yield "All replicas are in sync."
    yield from _fragile_topic_sentences(health.tolerance)
    yield from _bring_back_sentences(health.tolerance.bring_back)
    yield from _missing_broker_sentences(health.tolerance)
    yield from _missing_voter_sentences(health.tolerance)


def _fragile_topic_sentences(tolerance: Tolerance) -> Iterator[str]:
    command = "`klamm topics describe --at-min-isr-partitions`"
    unlisted_count = tolerance.unlisted_fragile_partitions
    if fragile := tolerance.fragile_topics:
        names = join_names(fragile, at_most=TOPIC_NAMES_MAX)
        verb = "has" if len(fragile) == 1 else "have"
        yield f"But {names} {verb} no more replicas than min.insync.replicas."
        if unlisted_count:
            more = format_count(unlisted_count, "more such partition")
            yield f"Other topics have {more}; see {command}."
    elif unlisted_count:
        yield f"To list those partitions, run {command}."


def _missing_broker_sentences(tolerance: Tolerance) -> Iterator[str]:
    if ids := tolerance.unregistered_brokers:
        command = f"`klamm reassign --away-from {','.join(map(str, ids))}`"
        if len(ids) == 1:
            problem = "has replicas, but is not registered: restart it"
        else:
            problem = "have replicas, but are not registered: restart them"
        yield f"{_join_brokers(ids)} {problem}, or run {command}."
    if ids := tolerance.unneeded_brokers:
        verb, pronoun = ("is", "it") if len(ids) == 1 else ("are", "them")
        yield f"{_join_brokers(ids)} {verb} not active, but no partition needs {pronoun}."
        yield "If a broker is gone for good, see `kafka-cluster unregister --help`."


def _missing_voter_sentences(tolerance: Tolerance) -> Iterator[str]:
    if voters := tolerance.disconnected_voters:
        names = join_names(voters, at_most=NAMES_MAX)
        verb = "is" if len(voters) == 1 else "are"
        yield f"{names} {verb} running, but {verb} not in contact with the active controller."
        yield "That is normal just after an election; if it lasts, check the network."
    for voter_id in tolerance.displaced_voters:
        yield f"Another controller has taken over the address of voter {voter_id}."
        yield f"Unless that voter has moved, run `klamm quorum remove --id {voter_id}`."


def _bring_back_sentences(names: Sequence[str]) -> Iterator[str]:
    if names:
        yield f"Bring back {join_names(names, at_most=NAMES_MAX)}."


def _join_brokers(ids: Sequence[int]) -> str:
    return join_names([f"broker-{broker_id}" for broker_id in ids], at_most=NAMES_MAX)


def _partitions_have(partition_count: int) -> str:
    return "1 partition has" if partition_count == 1 else f"{partition_count} partitions have"


def _format_fraction(count: int, total: int) -> str:
    if count < total:
        return f"{count} of {total} partitions"
    return "the only partition" if total == 1 else f"all {total} partitions"
