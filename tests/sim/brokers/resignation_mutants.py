"""Planted bugs in the resignation of a leader that no follower reaches."""

from broker.replica import leader, resignation
from broker.replica.follower_silence import FollowerSilence
from broker.replica.partition import Partition
from controller.active.failure_detector import FailureDetector
from tests.sim.planting import Mutant

PROFILE = "resignations"


def _caught_up_within_a_quarter(
    state: leader.LeaderState, follower: leader.Follower, now_ms: int
) -> bool:
    at_end = follower.end_offset == state.end_offset
    return at_end or now_ms - follower.last_caught_up_ms <= state.epoch_state.lag_time_max_ms // 4


MUTANTS = (
    Mutant(
        "unreachable leader stays",
        "as in Kafka, a leader that no follower reaches blocks writes with acks=all",
        lambda: [(Partition, "resign", lambda *_: False)],
        PROFILE,
    ),
    Mutant(
        "reachable leader resigns",
        "the fetches of followers do not count as a sign that the leader is reachable",
        lambda: [(FollowerSilence, "on_follower_fetch", lambda _: None)],
        PROFILE,
    ),
    Mutant(
        "resignation ignores acks=1",
        "a leader resigns although it has acknowledged records that no follower has",
        lambda: [(Partition, "note_early_ack", lambda *_: None)],
        PROFILE,
    ),
    Mutant(
        "resigning leader uses its lease",
        "a leader acknowledges acks=1 alone after it has proposed to resign",
        lambda: [(Partition, "is_resigning", False)],
        PROFILE,
    ),
    Mutant(
        "resignation to silent brokers",
        "the controller elects a follower that has hung, and is only not fenced yet",
        lambda: [(FailureDetector, "silent", lambda *_: set())],
        PROFILE,
    ),
    Mutant(
        "resignation to a single follower",
        "leadership moves again and again while the whole network is at fault",
        lambda: [(leader, "SUCCESSORS_MIN", 1), (resignation, "SUCCESSORS_MIN", 1)],
        PROFILE,
    ),
    Mutant(
        "ISR shrinks before the resignation",
        "with the default lag time, silent followers leave the ISR before the leader can resign",
        lambda: [(leader, "_is_caught_up", _caught_up_within_a_quarter)],
        PROFILE,
    ),
)
