"""Checks of progress: once their time has come, retention and compaction have done their work on
every replica, and segments are closed neither too late nor too early."""

from collections.abc import Iterable

from klamm.config.keys import LONG_MAX
from tests.sim.partition.consumer import consume
from tests.sim.partition.model import Entry, Kind
from tests.sim.partition.world import TRANSACTIONAL, Stamp, World

WAIT_MS_MAX = 10 * 365 * 86_400_000
"""A later deadline is not waited for."""

BURST = 4


def check_rolls(world: World, stamp: Stamp) -> None:
    """If a few small batches come in quick succession, only the first may begin a new segment."""
    settings = world.cluster.settings
    open_ms = min(settings["segment.ms"], settings["max.compaction.lag.ms"])
    is_small = "internal.segment.bytes" in settings.own or settings["segment.index.bytes"] < 1_024
    if is_small or open_ms < 86_400_000:
        return
    _check_burst(world, stamp)
    # The search hardly ever combines these settings with a jitter that exceeds the segment's time.
    world.configure({"segment.jitter.ms": str(LONG_MAX)})
    _check_burst(world, stamp)
    world.configure({"segment.jitter.ms": settings.own.get("segment.jitter.ms", "0")})


def _check_burst(world: World, stamp: Stamp) -> None:
    log = world.cluster.leader.partition.log
    before = len(log.readers())
    for _ in range(BURST):
        world.produce("a", [stamp])
        world.wait(2)
    # The second roll is for an old segment whose time ends just now.
    assert len(log.readers()) <= before + 2, "each batch gets its own segment"


def check_deadlines(world: World, stamp: Stamp) -> None:
    """End all faults, and wait for one deadline after the other. `stamp` is that of a record which
    is appended once the active segments are due to be closed."""
    cluster = world.cluster
    for node in cluster.replicas:
        world.come_back(node.id)
    for producer in TRANSACTIONAL:
        world.end_transaction(producer, is_commit=True)
    world.replicate()
    entries = list(world.model.entries)
    is_closed = _check_segments_close(world, stamp)
    replicated_ms = world.clock.wall_ms()
    if cluster.settings.has_policy("compact"):
        _check_compaction(world, entries, is_closed=is_closed)
    if cluster.settings.has_policy("delete"):
        _check_retention(world, replicated_ms)


def _wait_beyond(world: World, duration_ms: int, entries: Iterable[Entry] = ()) -> bool:
    """Wait for longer than `duration_ms`, and until the entries are older than that. Returns False
    if that would take too long."""
    now_ms = world.clock.wall_ms()
    wait_ms = max([now_ms, *(entry.timestamp_ms for entry in entries)]) - now_ms + duration_ms + 1
    if wait_ms <= WAIT_MS_MAX:
        world.wait(wait_ms)
    return wait_ms <= WAIT_MS_MAX


def _check_segments_close(world: World, stamp: Stamp) -> bool:
    """Returns whether all earlier records are in closed segments."""
    end = len(world.model.entries)
    if not _wait_beyond(world, world.cluster.settings["segment.ms"]):
        return False
    world.produce("z", [stamp])
    world.replicate()
    if len(world.model.entries) == end:
        return False
    for node in world.cluster.replicas:
        base_offset = node.partition.log.active_segment.base_offset
        assert base_offset == end, f"broker {node.id} keeps segment {base_offset} open"
    return True


def _keep_up(world: World) -> None:
    """Run upkeep until a round changes nothing. With a small buffer, that takes many passes."""
    before = None
    for _ in range(2 * len(world.model.entries) + 10):
        now = [node.files.snapshot() for node in world.cluster.replicas]
        if now == before:
            return
        before = now
        world.replicate()
        world.keep_up()
        world.keep_up()  # The first one may only have ended an earlier pass.
    raise AssertionError("upkeep never comes to rest")


def _check_compaction(world: World, entries: list[Entry], *, is_closed: bool) -> None:
    model = world.model
    settings = world.cluster.settings
    # A later record may be in the same segment, or in one that compaction has merged with it.
    if not _wait_beyond(world, settings["min.compaction.lag.ms"], model.entries):
        return
    is_late = _wait_beyond(world, settings["max.compaction.lag.ms"], model.entries)
    if not is_late and not (is_closed and float(settings.text("min.cleanable.dirty.ratio")) == 0):
        return
    _keep_up(world)
    committed = [entry for entry in entries if not entry.is_marker]
    committed = [entry for entry in committed if model.outcome(entry) is Kind.COMMIT]
    latest = {entry.key: entry for entry in committed if entry.key is not None}
    _check_only(world, latest.values(), len(entries), "compaction")
    horizon_ms = max((entry.latest_horizon_ms for entry in entries), default=0)
    if _wait_beyond(world, max(0, horizon_ms - world.clock.wall_ms())):
        _keep_up(world)
        values = [entry for entry in latest.values() if entry.value is not None]
        _check_only(world, values, len(entries), "the expiry of tombstones")


def _check_retention(world: World, replicated_ms: int) -> None:
    """Records without timestamps are no younger than `replicated_ms`."""
    settings = world.cluster.settings
    _keep_up(world)
    for node in world.cluster.replicas:
        log = node.partition.log
        rest_bytes = log.size_bytes - log.readers()[0].segment.size_bytes
        is_too_large = log.size_bytes > 0 and 0 <= settings["retention.bytes"] <= rest_bytes
        assert not is_too_large, f"broker {node.id} keeps {log.size_bytes} bytes"
    retention_ms = settings["retention.ms"]
    youngest_ms = max([replicated_ms, *(entry.timestamp_ms for entry in world.model.entries)])
    left_ms = max(0, youngest_ms + retention_ms - world.clock.wall_ms())
    if retention_ms >= 0 and _wait_beyond(world, left_ms):
        _keep_up(world)
        _check_only(world, [], len(world.model.entries), "retention")


def _check_only(world: World, allowed: Iterable[Entry], end: int, what: str) -> None:
    """No replica has other records before the offset `end`."""
    offsets = {entry.offset for entry in allowed}
    for node in world.cluster.replicas:
        for record in consume(node.partition, is_read_committed=False).records:
            is_due = record.offset < end and record.offset not in offsets
            assert not is_due, f"{what} is late on broker {node.id}: it still has {record}"
