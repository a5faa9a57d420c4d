"""The replication model without a `min.insync.replicas`, so that moves change the minimum."""

from types import SimpleNamespace

import pytest

from controller.plan import partition_leaders
from klamm.common.ids import NodeId
from klamm.metadata import replication
from klamm.metadata.image import PartitionImage
from tests.sim.planting import Mutant, planted
from tests.sim.replication import search
from tests.sim.replication.histories import ONE, THREE, TWO, parse

SHRINKING = "commit, stop 3, stop 2, move 2 4"
"""Broker 2 is eligible when the minimum falls to 1."""


def explore(replicas: tuple[NodeId, ...], start: str, depth: int) -> search.Result:
    settings = search.SETTINGS[0]._replace(replicas=replicas, min_insync=None)
    result = search.Result()
    search.exhaust(settings, parse(start), depth, result)
    return result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replicas", "start"),
    [
        ((ONE, TWO, THREE), "commit, stop 3, stop 2"),
        ((ONE, TWO, THREE), SHRINKING),
        ((ONE, TWO, THREE), f"{SHRINKING}, append, cancel"),
        ((ONE, TWO, THREE), "commit, stop 3, stop 2, stop 1, move 2 4"),
        ((ONE, TWO), "commit, move 1 2 3"),
        ((ONE, TWO), "commit, stop 2, commit, move 1 2 3, catch-up 3"),
    ],
)
def test_no_short_history_breaks_the_promise(replicas: tuple[NodeId, ...], start: str) -> None:
    result = explore(replicas, start, depth=2)
    assert result.states > 50
    assert not result.findings, "\n".join(map(str, result.findings.values()))


@pytest.mark.slow
def test_the_search_finds_a_controller_that_ignores_the_move() -> None:
    def min_insync(_: int | None, partition: PartitionImage) -> int:
        return replication.default_min_insync(len(partition.replicas))

    wrong = SimpleNamespace(**{**vars(replication), "min_insync": min_insync})
    with planted(Mutant("", "", lambda: [(partition_leaders, "replication", wrong)])):
        assert explore((ONE, TWO, THREE), f"{SHRINKING}, append, stop 1, serve 2", depth=1).findings
