"""Planted bugs of replication quotas."""

from collections.abc import Callable
from dataclasses import replace

from broker.quotas.replication import ReplicationQuota
from broker.replica import leader
from broker.replica.fetch_plan import FetchPlan
from broker.replica.partition import Partition
from broker.replica.throttles import LeaderThrottle, Throttle
from klamm.common.ids import TopicIdPartition
from tests.sim.planting import Mutant, Patch, patched

PROFILE = "throttles"

_on_follower_fetched = leader.on_follower_fetched
_unfollow = FetchPlan.unfollow


def _patch(owner: object, name: str, value: object) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


def _as_if_not_restarted(
    state: leader.LeaderState,
    fetch: leader.FollowerFetch,
    now_ms: int,
    active: leader.ActiveBrokers,
) -> leader.Step:
    followers = tuple(
        replace(follower, broker_epoch=max(follower.broker_epoch, fetch.broker_epoch))
        if follower.broker_id == fetch.broker_id
        else follower
        for follower in state.followers
    )
    return _on_follower_fetched(replace(state, followers=followers), fetch, now_ms, active)


def _unfollow_only(self: FetchPlan, key: TopicIdPartition, now_ms: int) -> None:
    with patched([(FetchPlan, "_unthrottle", lambda *_: None)]):
        _unfollow(self, key, now_ms)


MUTANTS = (
    Mutant(
        "in-sync replicas are throttled",
        "a leader holds records back from a follower for which writes wait",
        _patch(Partition, "waits_for", lambda self, replica_id: False),
        PROFILE,
    ),
    Mutant(
        "a restarted follower is about to join",
        "it was caught up before its restart, so writes wait for it, and no quota applies",
        lambda: [
            (leader, "on_follower_fetched", _as_if_not_restarted),
            (leader, "_with_fenced_followers_reset", lambda _, followers, active: followers),
        ],
        PROFILE,
    ),
    Mutant(
        "throttled in bursts",
        "a throttled fetch gets as much as any other, and then pauses for long",
        _patch(ReplicationQuota, "portion_bytes", lambda self, max_bytes, now_ms: max_bytes),
        PROFILE,
    ),
    Mutant(
        "large batches cost a portion",
        "a follower pays for what it has reserved, and not for what it has got",
        _patch(ReplicationQuota, "settle", lambda self, reservation, size_bytes, now_ms: None),
        PROFILE,
    ),
    Mutant(
        "held records are forgotten",
        "nothing wakes a fetch whose records a leader's quota has held back",
        _patch(LeaderThrottle, "_start_timer", lambda self: None),
        PROFILE,
    ),
    Mutant(
        "a leader sleeps through a new rate",
        "followers go on waiting for the turn that the former rate has given them",
        _patch(LeaderThrottle, "on_configs_changed", Throttle.on_configs_changed),
        PROFILE,
    ),
    Mutant(
        "a cancelled move keeps its turn",
        "the other throttled partitions wait for one that is no longer fetched",
        _patch(FetchPlan, "unfollow", _unfollow_only),
        PROFILE,
    ),
)
