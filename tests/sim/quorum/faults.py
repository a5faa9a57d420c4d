"""Which faults may happen in a run, drawn from its seed.

With uniform probabilities, rare bugs are not found: a vote that was not synced was missed by 250
such seeds. So each seed draws its own mixture of faults, and most seeds use a profile that
concentrates on one kind.
"""

import random
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True, kw_only=True)
class Faults:
    """Probabilities and limits of all faults. Times are in milliseconds."""

    voters: int = 3
    observers: int = 0
    """Number of nodes that follow the log without a vote."""
    loss: float = 0.0
    repeat: float = 0.0
    delay_ms: tuple[float, float] = (0.1, 2.0)
    slow_delay_chance: float = 0.0
    """Probability that a message takes up to `slow_delay_ms`."""
    slow_delay_ms: float = 500.0
    fsync_ms: tuple[float, float] = (0.2, 4.0)
    stream_break: float = 0.0
    """Probability that a message on a stream breaks it."""
    crash_at_effect: float = 0.0
    """Probability of a crash after any effect."""
    crash_after_vote: float = 0.0
    """Probability of a crash after a vote was granted."""
    crash_after_asking: float = 0.0
    """Probability of a crash after a vote was requested."""
    old_answers: bool = False
    """Responses to vote requests also reach later incarnations of the candidate."""
    crash_after_append: float = 0.0
    """Probability of a crash after a leader has appended records."""
    crash_after_commit: float = 0.0
    """Probability of a crash after a leader has committed records."""
    misfortune_every_ms: float = 1_500.0
    downtime_ms: tuple[float, float] = (1.0, 3_000.0)
    proposal_every_ms: float = 60.0
    proposal_records: int = 3
    """Maximum number of records in a proposal."""
    read_every_ms: float = 200.0
    fetch_bytes_max: int = 20_000
    """A record counts as a hundred bytes."""
    snapshot_every_ms: float = 2_000.0
    """For each node."""
    trim_every_ms: float = 4_000.0
    chunk_damage: float = 0.0
    """Probability that a chunk of a snapshot is damaged."""
    crash_at_install: float = 0.0
    """Probability of a crash after each step in which a downloaded snapshot is installed."""
    election_timeout_ms: int = 1_000
    fetch_timeout_ms: int = 2_000
    crash: bool = True
    cut: bool = True
    pause: bool = True
    clock_rates: tuple[float, float] = (1.0, 1.0)
    """The range of speeds of the machines' monotonic clocks. Each clock also starts at its own
    value."""
    clog: bool = False
    """Links are cut one after the other, and healed in another order."""
    full_disk: bool = False
    empty_disk: bool = False
    """Voters lose their disks and continue with empty ones."""
    wiped_disk: bool = False
    """Nobody formats disks, so nodes with a new disk must recover first. Disks are wiped, sometimes
    a majority of them."""
    slow_disk: bool = False
    flips: bool = False
    """Bits flip in records and snapshots that were durable."""
    lying_disk: bool = False
    """Power cuts also take data that was synced."""
    torn: bool = False
    """Power cuts leave half of a batch, or later batches without an earlier one."""
    lost_vote: bool = False
    """The vote file is lost, damaged, or replaced by an old version."""
    crash_soon_after: str = ""
    """The name of a request's type. After such requests, the sender or the receiver crashes with
    the probability `crash_soon`."""
    crash_soon: float = 0.0
    transfer: bool = False
    change_every_ms: float = 0.0
    """Mean time between changes of the voters; 0 for none."""
    lasting: bool = False
    """After the other faults, a minority gets faults that last; see `lasting`."""


REQUESTS = ("VoteRequest", "BeginQuorumEpochRequest", "EndQuorumEpochRequest", "FetchRequest")

CALM = Faults(misfortune_every_ms=1e12, crash=False, cut=False, pause=False)


def swarm(rng: random.Random) -> Faults:
    """A random mixture of faults."""
    faults = Faults(
        voters=rng.choice((1, 2, 3, 3, 3, 3, 4, 5, 5, 7)),
        observers=rng.choice((0, 0, 0, 1, 2)),
        loss=rng.choice((0.0, 0.0, 0.02, 0.2)),
        repeat=rng.choice((0.0, 0.05, 0.3)),
        slow_delay_chance=rng.choice((0.0, 0.01, 0.1)),
        fsync_ms=rng.choice(((0.1, 1.0), (0.2, 5.0), (5.0, 60.0))),
        stream_break=rng.choice((0.0, 0.001, 0.02)),
        crash_at_effect=rng.choice((0.0, 0.0, 0.001, 0.01)),
        misfortune_every_ms=rng.choice((300.0, 1_000.0, 3_000.0)),
        proposal_every_ms=rng.choice((25.0, 80.0, 300.0)),
        proposal_records=rng.choice((1, 3, 20)),
        snapshot_every_ms=rng.choice((500.0, 2_000.0, 1e9)),
        trim_every_ms=rng.choice((1_000.0, 5_000.0)),
        chunk_damage=rng.choice((0.0, 0.01)),
        election_timeout_ms=rng.choice((150, 500, 1_000)),
        crash=rng.random() < 0.9,
        cut=rng.random() < 0.7,
        pause=rng.random() < 0.5,
        clock_rates=rng.choice(((1.0, 1.0), (0.95, 1.05), (0.6, 1.6))),
        clog=rng.random() < 0.3,
        full_disk=rng.random() < 0.2,
        slow_disk=rng.random() < 0.2,
        crash_soon_after=rng.choice(("", "", *REQUESTS)),
        crash_soon=rng.choice((0.0003, 0.003, 0.03)),
        transfer=rng.random() < 0.5,
        flips=rng.random() < 0.3,
        lying_disk=rng.random() < 0.3,
        torn=rng.random() < 0.5,
        lost_vote=rng.random() < 0.2,
    )
    return replace(faults, fetch_timeout_ms=2 * faults.election_timeout_ms)


def votes(rng: random.Random) -> Faults:
    """Frequent elections, and crashes after votes were granted."""
    return Faults(
        voters=rng.choice((3, 5)),
        delay_ms=(0.1, 12.0),
        crash_after_vote=0.15,
        downtime_ms=(0.5, 30.0),
        misfortune_every_ms=400.0,
        proposal_every_ms=150.0,
        election_timeout_ms=150,
        fetch_timeout_ms=300,
    )


def candidates(rng: random.Random) -> Faults:
    """Candidates that crash while they ask for votes, lose unsynced data, and stand again."""
    return Faults(
        voters=rng.choice((3, 3, 5)),
        delay_ms=(0.1, 4.0),
        slow_delay_chance=0.2,
        slow_delay_ms=400.0,
        fsync_ms=(1.0, 60.0),
        crash_after_asking=0.3,
        old_answers=True,
        downtime_ms=(0.5, 10.0),
        misfortune_every_ms=300.0,
        proposal_every_ms=60.0,
        proposal_records=1,
        election_timeout_ms=150,
        fetch_timeout_ms=300,
        cut=False,
    )


def leaders(rng: random.Random) -> Faults:
    """Leaders that crash with records that nobody else has, and come back (Raft, figure 8)."""
    return Faults(
        voters=rng.choice((3, 3, 5)),
        crash_after_append=0.25,
        crash_after_commit=0.2,
        downtime_ms=(5.0, 150.0),
        misfortune_every_ms=700.0,
        proposal_every_ms=30.0,
        proposal_records=1,
        fetch_bytes_max=100,
        election_timeout_ms=150,
        fetch_timeout_ms=300,
        cut=False,
        pause=False,
    )


def disks(rng: random.Random) -> Faults:
    """Slow disks and power cuts, sometimes of all nodes at once, so that unsynced data is lost."""
    return Faults(
        voters=3,
        fsync_ms=(2.0, 80.0),
        crash_at_effect=0.01,
        misfortune_every_ms=250.0,
        downtime_ms=(1.0, 60.0),
        proposal_every_ms=25.0,
        proposal_records=5,
        election_timeout_ms=200,
        fetch_timeout_ms=400,
        cut=False,
        pause=rng.random() < 0.3,
        full_disk=rng.random() < 0.3,
        slow_disk=rng.random() < 0.3,
    )


def network(rng: random.Random) -> Faults:
    """Repeated and long delayed messages, links cut in one direction, and broken streams."""
    return Faults(
        voters=rng.choice((3, 5)),
        loss=0.1,
        repeat=0.3,
        slow_delay_chance=0.2,
        slow_delay_ms=3_000.0,
        stream_break=0.03,
        misfortune_every_ms=500.0,
        proposal_every_ms=30.0,
        election_timeout_ms=300,
        fetch_timeout_ms=600,
        crash=rng.random() < 0.5,
        clog=True,
    )


def late(rng: random.Random) -> Faults:
    """Frequent elections, and votes that arrive in a later epoch, or twice."""
    return replace(
        votes(rng),
        repeat=0.3,
        delay_ms=(0.1, 30.0),
        slow_delay_chance=0.2,
        slow_delay_ms=1_500.0,
        crash_after_vote=0.02,
        misfortune_every_ms=600.0,
    )


def clocks(rng: random.Random) -> Faults:
    """Clocks of different speeds, pauses longer than all timeouts, and many reads."""
    return Faults(
        voters=rng.choice((3, 5)),
        observers=1,
        clock_rates=(0.4, 2.5),
        misfortune_every_ms=500.0,
        proposal_every_ms=40.0,
        read_every_ms=30.0,
        election_timeout_ms=300,
        fetch_timeout_ms=600,
        crash=rng.random() < 0.5,
    )


def laggards(rng: random.Random) -> Faults:
    """Frequent snapshots and trims, long downtimes, and crashes while a snapshot is installed."""
    return Faults(
        voters=rng.choice((3, 3, 5)),
        stream_break=rng.choice((0.0, 0.02)),
        slow_delay_chance=0.05,
        chunk_damage=rng.choice((0.0, 0.1)),
        crash_at_install=rng.choice((0.0, 0.1)),
        crash_at_effect=rng.choice((0.0, 0.002)),
        fsync_ms=rng.choice(((0.2, 4.0), (5.0, 60.0))),
        misfortune_every_ms=600.0,
        downtime_ms=(100.0, 6_000.0),
        snapshot_every_ms=rng.choice((60.0, 300.0)),
        trim_every_ms=rng.choice((100.0, 500.0)),
        proposal_every_ms=30.0,
        proposal_records=5,
        fetch_bytes_max=rng.choice((300, 20_000)),
        election_timeout_ms=150,
        fetch_timeout_ms=300,
        pause=rng.random() < 0.3,
    )


def members(rng: random.Random) -> Faults:
    """Changes of the voters, with crashes and cut links."""
    return Faults(
        voters=rng.choice((1, 2, 3, 3, 4)),
        observers=rng.choice((1, 2, 2)),
        slow_delay_chance=0.05,
        stream_break=rng.choice((0.0, 0.01)),
        crash_after_append=rng.choice((0.0, 0.1)),
        crash_at_effect=rng.choice((0.0, 0.001)),
        misfortune_every_ms=rng.choice((400.0, 1_500.0)),
        downtime_ms=(5.0, 800.0),
        proposal_every_ms=60.0,
        change_every_ms=rng.choice((60.0, 250.0)),
        election_timeout_ms=150,
        fetch_timeout_ms=300,
        pause=rng.random() < 0.3,
        transfer=rng.random() < 0.3,
    )


def transfers(rng: random.Random) -> Faults:
    """Frequent transfers of the leadership, with many writes and slow disks."""
    return Faults(
        voters=rng.choice((2, 3, 3, 5)),
        fsync_ms=rng.choice(((0.2, 5.0), (5.0, 40.0))),
        stream_break=rng.choice((0.0, 0.01)),
        crash_at_effect=rng.choice((0.0, 0.001)),
        misfortune_every_ms=rng.choice((80.0, 300.0)),
        downtime_ms=(5.0, 400.0),
        proposal_every_ms=rng.choice((5.0, 30.0)),
        election_timeout_ms=300,
        fetch_timeout_ms=600,
        cut=rng.random() < 0.5,
        pause=rng.random() < 0.3,
        transfer=True,
    )


def strangers(rng: random.Random) -> Faults:
    """Voters that lose their disks, while others are down or cut off."""
    return Faults(
        voters=rng.choice((3, 5)),
        empty_disk=True,
        crash_after_append=0.05,
        misfortune_every_ms=400.0,
        downtime_ms=(5.0, 300.0),
        proposal_every_ms=40.0,
        election_timeout_ms=150,
        fetch_timeout_ms=300,
        pause=rng.random() < 0.3,
    )


def wiped(rng: random.Random) -> Faults:
    """Disks that nobody has formatted, and that are wiped soon after the first start."""
    return Faults(
        voters=rng.choice((3, 3, 5)),
        wiped_disk=True,
        loss=rng.choice((0.0, 0.02, 0.2)),
        delay_ms=rng.choice(((0.1, 2.0), (0.1, 30.0))),
        slow_delay_chance=rng.choice((0.0, 0.1, 0.3)),
        crash_at_effect=rng.choice((0.0, 0.002)),
        crash_after_vote=rng.choice((0.0, 0.1)),
        misfortune_every_ms=rng.choice((60.0, 200.0, 600.0)),
        downtime_ms=rng.choice(((0.5, 30.0), (5.0, 800.0))),
        proposal_every_ms=rng.choice((15.0, 60.0)),
        election_timeout_ms=150,
        fetch_timeout_ms=rng.choice((300, 2_000)),
        cut=rng.random() < 0.8,
        pause=rng.random() < 0.5,
    )


def rot(rng: random.Random) -> Faults:
    """Disks that lose durable data, on a minority of the voters at a time, and crashes."""
    return Faults(
        voters=rng.choice((3, 3, 4, 5)),
        observers=rng.choice((0, 0, 1)),
        fsync_ms=rng.choice(((0.2, 4.0), (5.0, 40.0))),
        delay_ms=rng.choice(((0.1, 2.0), (0.1, 12.0))),
        crash_after_append=rng.choice((0.0, 0.1)),
        crash_after_commit=rng.choice((0.0, 0.1)),
        misfortune_every_ms=rng.choice((150.0, 400.0)),
        downtime_ms=rng.choice(((1.0, 60.0), (5.0, 800.0))),
        proposal_every_ms=rng.choice((30.0, 60.0)),
        snapshot_every_ms=rng.choice((500.0, 4_000.0)),
        trim_every_ms=rng.choice((1_000.0, 4_000.0)),
        fetch_bytes_max=rng.choice((1_000, 20_000)),
        election_timeout_ms=150,
        fetch_timeout_ms=300,
        flips=rng.random() < 0.8,
        lying_disk=rng.random() < 0.8,
        torn=rng.random() < 0.5,
        lost_vote=rng.random() < 0.4,
        pause=rng.random() < 0.3,
    )


def forgets(rng: random.Random) -> Faults:
    """Frequent elections, and vote files that are lost soon after a vote was granted."""
    return replace(
        votes(rng),
        observers=rng.choice((0, 1)),
        lost_vote=True,
        misfortune_every_ms=100.0,
        crash_after_vote=0.05,
        change_every_ms=rng.choice((0.0, 0.0, 250.0)),
    )


def lasting(rng: random.Random) -> Faults:
    """Crashes and cuts; then faults that last. Those before them have no timers that would end a
    lasting one."""
    election_timeout_ms = rng.choice((150, 500, 1_000))
    return Faults(
        voters=rng.choice((3, 3, 5)),
        misfortune_every_ms=rng.choice((500.0, 3_000.0)),
        proposal_every_ms=150.0,
        election_timeout_ms=election_timeout_ms,
        fetch_timeout_ms=2 * election_timeout_ms,
        pause=False,
        lasting=True,
    )


PROFILES = {
    "swarm": swarm,
    "votes": votes,
    "candidates": candidates,
    "leaders": leaders,
    "disks": disks,
    "network": network,
    "late": late,
    "clocks": clocks,
    "strangers": strangers,
    "laggards": laggards,
    "members": members,
    "transfers": transfers,
    "rot": rot,
    "wiped": wiped,
    "forgets": forgets,
    "lasting": lasting,
}

ROTATION = (
    "laggards",
    "late",
    "votes",
    "candidates",
    "leaders",
    "swarm",
    "disks",
    "network",
    "clocks",
    "members",
    "transfers",
    "strangers",
    "rot",
    "forgets",
    "wiped",
    "lasting",
)


def of_seed(seed: int, profile: str | None = None) -> tuple[str, Faults]:
    """Returns the profile and the faults of a seed. Without `profile`, seeds take the profiles in
    turn."""
    profile = profile or ROTATION[seed % len(ROTATION)]
    return profile, PROFILES[profile](random.Random(f"faults {seed}"))
