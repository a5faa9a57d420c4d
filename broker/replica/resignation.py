"""Gives up the leadership of this broker's partitions if no follower reaches it (decision 75).

This module decides when to try. `leader.resign` decides whether a partition can safely do so.
"""

from collections.abc import Iterable

from broker.replica.context import ReplicaContext
from broker.replica.leader import SUCCESSORS_MIN
from broker.replica.partition import Partition
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.rpc.liveness import FOLLOWER_SILENCE_MS
from klamm.telemetry.logs import logger

_log = logger(__name__)


async def resign_if_unreachable(
    partitions: Iterable[Partition], config: BrokerConfig, context: ReplicaContext
) -> None:
    """Try to resign from each partition if the followers have been silent for too long. Call this
    periodically."""
    if not config.fast_failover_enable:
        return
    silence = context.follower_silence
    if not context.session.in_session:
        silence.on_broker_session_lost()
    limit_ms = config.replica_fetch_wait_max_ms + FOLLOWER_SILENCE_MS
    if silence.duration_ms() < limit_ms:
        return
    candidates = [
        partition
        for partition in partitions
        if partition.leader is not None and len(partition.leader.epoch_state.isr) > SUCCESSORS_MIN
    ]
    resigned_count = 0
    time_slices = TimeSlices()
    for partition in candidates:
        await time_slices.wait()
        if silence.duration_ms() < limit_ms:
            break
        resigned_count += partition.resign()
    if resigned_count:
        _log.warning(
            "resigning as leader because no follower reaches this broker; "
            "check advertised.listeners and the network",
            partitions=resigned_count,
        )
