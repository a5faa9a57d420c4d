"""What a sweep does to a cluster besides the methods of the fixture `kafka`: it records requests,
injects faults before their topics exist, and examines the data after a test."""

import time
from collections.abc import Sequence

from klamm.cluster.fault_service import NOTICED_MAX, InjectedFault
from klamm.common.errors import KlammError
from klamm.common.faults.fault import Fault
from klamm.common.faults.recorded import RecordedRequest
from klamm.harness import status
from klamm.sweep.evidence import read_logs
from klamm.sweep.verdict import NOT_LOOKED_AT, Evidence, verdict
from klamm.testing import Cluster

REPLICAS_MIN = 3
"""With fewer replicas, a partition can be unavailable if one is lost."""

VERDICT_S = 1.0
"""About the longest time that `examine_data` takes."""
READ_S = 0.4
"""The part of that time in which logs are read. Comparing their records takes as long."""


def notice_reads(kafka: Cluster) -> None:
    """Let the brokers report where clients begin to read, which `examine_data` needs."""
    kafka.harness.run(kafka.harness.local.faults.notice_reads())


def start_recording(kafka: Cluster) -> None:
    """Record the requests of clients from now on."""
    kafka.harness.run(kafka.harness.local.faults.start_recording())


def stop_recording(kafka: Cluster) -> Sequence[RecordedRequest]:
    """Returns the requests since `start_recording`."""
    return kafka.harness.run(kafka.harness.local.faults.stop_recording())


def can_lose_a_broker(kafka: Cluster, since_s: float) -> bool:
    """Whether all partitions have enough replicas to lose a broker, and the test itself has done
    nothing to the cluster since `since_s`."""
    return not any(at_s >= since_s for at_s, _ in [*kafka.harness.actions]) and all(
        len(partition.replicas) >= REPLICAS_MIN
        for topic in kafka.topics()
        for partition in topic.partitions
    )


def inject(kafka: Cluster, fault: Fault, *, outlives_reset: bool = False) -> InjectedFault:
    """Like `Cluster.fault`, but the fault's topic need not exist yet."""
    harness = kafka.harness
    injected = harness.run(harness.local.faults.add(fault, outlives_clear=outlives_reset))
    harness.faults.append(injected)
    return injected


def end_fault(kafka: Cluster, injected: InjectedFault) -> None:
    """End a fault that outlives resets."""
    kafka.harness.run(kafka.harness.local.faults.remove(injected))
    kafka.harness.faults.remove(injected)


def examine_data(kafka: Cluster) -> list[str]:
    """What went wrong with the data since the last reset, in sentences; see `sweep.verdict`."""
    harness, began_s = kafka.harness, time.monotonic()
    try:
        topics = harness.run(status.topics(harness), READ_S)
    except (KlammError, TimeoutError) as error:
        return [f"{NOT_LOOKED_AT} the data, since {str(error) or 'no controller responds'}."]
    # Internal topics first: a transaction that ends meanwhile is not open in the others.
    topics.sort(key=lambda topic: not topic.name.startswith("__"))
    logs, unread = read_logs(harness.local.layout.directory, topics, began_s + READ_S)
    faults = harness.local.faults
    try:
        harness.run(faults.catch_up(), VERDICT_S - READ_S)
        knows_reads = len(faults.noticed) < NOTICED_MAX
    except TimeoutError:
        knows_reads = False
    return verdict(
        Evidence(
            logs=logs,
            noticed=tuple(faults.noticed),
            knows_reads=knows_reads,
            unread=unread,
            now_ms=time.time_ns() // 1_000_000,
        )
    )
