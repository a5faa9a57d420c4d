"""Checks that a replica treats producers and consumers the same way after a restart.

The replica restores its producer state from a snapshot, and replays the rest of its log. That state
need not be identical, so only its effects are compared.
"""

from collections.abc import Mapping
from contextlib import closing
from itertools import product
from random import Random

from broker.replica import producer_state
from broker.replica.partition import Partition
from broker.replica.producer_state import IncomingBatch
from tests.sim.partition import consumer
from tests.sim.partition.model import NO_PRODUCER
from tests.sim.partition.node import BROKER_WITH_STALE_SNAPSHOTS as BROKER
from tests.sim.partition.world import IDEMPOTENT, TRANSACTIONAL, World

ROUNDS = 4
STEPS = 10
"""Steps in each round."""

BATCHES = ("a", "bc")
"""The keys of the records in a batch."""


def run(seed: int) -> None:
    """Restart a replica after each of a few rounds of random writes.

    Raises:
        AssertionError: It behaves differently after a restart.
    """
    random = Random(seed)
    with closing(World({})) as world:
        for _ in range(ROUNDS):
            # This broker writes a snapshot at each checkpoint, however short its log is.
            snapshot_step = random.randrange(STEPS)
            for step in range(STEPS):
                _write(world, random)
                if step == snapshot_step:
                    world.checkpoint(BROKER)
            before = _observe(world)
            world.restart(BROKER, random.choice(("kill", "kill", "stop")))
            after = _observe(world)
            changed = [name for name in before if before[name] != after[name]]
            assert not changed, f"a restart has changed {changed}"


def _write(world: World, random: Random) -> None:
    if random.random() < 0.3:
        world.end_transaction(random.choice(TRANSACTIONAL), is_commit=random.random() < 0.5)
    else:
        producer_id = random.choice((NO_PRODUCER, IDEMPOTENT, *TRANSACTIONAL))
        world.produce(random.choice(BATCHES), producer=producer_id)


def _observe(world: World) -> Mapping[str, object]:
    """Make the broker the leader, and return what it would tell its clients."""
    world.replicate()
    world.elect(BROKER)
    world.replicate()
    assert world.cluster.leader.id == BROKER
    partition = world.cluster.leader.partition
    consumed = consumer.consume(partition, is_read_committed=True)
    return {
        "the duplicate checks": _check_all_batches(partition),
        "the last stable offset": partition.last_stable_offset,
        "the read_committed records": [record.offset for record in consumed.records],
    }


def _check_all_batches(partition: Partition) -> list[object]:
    """Return the verdict on every batch that a producer could have sent, or could send next."""
    producer_ids = (IDEMPOTENT, *TRANSACTIONAL)
    sequences = range(partition.log.end_offset + 1)
    batches = (
        IncomingBatch(
            producer_id=producer_id,
            epoch=epoch,
            first_sequence=sequence,
            last_offset_delta=len(keys) - 1,
            is_transactional=producer_id in TRANSACTIONAL,
            timestamp_ms=0,
        )
        for producer_id, epoch, sequence, keys in product(producer_ids, (0, 1), sequences, BATCHES)
    )
    return [producer_state.check(partition.producers.table, batch) for batch in batches]
