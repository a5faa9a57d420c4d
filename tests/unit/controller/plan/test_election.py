"""Holds `election.elect` to the table in its module's docstring, and shows each reason in words."""

import re
from dataclasses import replace
from typing import NamedTuple

import pytest

from controller.plan import election
from controller.plan.election import Election, Outcome
from controller.plan.offline_reasons import lasting_offline_reason, offline_reason
from controller.plan.unclean_recovery import Brokers
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.common.persistent_map import Map
from klamm.metadata.records import LogEnd, PartitionImage, UncleanRecovery
from tests.unit.controller.plan.views import cluster, nodes

DOCUMENTED = {
    int(number): Outcome[name]
    for number, name in re.findall(
        r"^ +(\d+)  .*  ([A-Z_]+)$", election.__doc__ or "", re.MULTILINE
    )
}
ONE, TWO, THREE = ALL = nodes(1, 2, 3)
BROKER_EPOCH = Offset(50)
OFFLINE = PartitionImage(0, ALL, (), NO_NODE, last_known_leader=THREE)


def after_blackout(
    offsets: dict[int, int],
    *,
    awaited: tuple[int, ...] = (1, 2, 3),
    unfit: tuple[int, ...] = (),
    committed: int = 0,
) -> PartitionImage:
    """A partition whose replicas have reported these end offsets."""
    ends = tuple(
        LogEnd(NodeId(replica), BROKER_EPOCH, Epoch(0), Offset(offset), Offset(committed))
        for replica, offset in offsets.items()
    )
    return OFFLINE._replace(recovery=UncleanRecovery(nodes(*awaited), ends, nodes(*unfit)))


class Case(NamedTuple):
    row: int
    partition: PartitionImage
    active: tuple[int, ...]
    leader: int = NO_NODE
    waits_for: tuple[int, ...] = ()
    lost: tuple[int, ...] = ()
    is_unclean: bool = False
    allows_unclean: bool = False
    restarted: tuple[int, ...] = ()
    words: str = ""

    def brokers(self) -> Brokers:
        brokers: Brokers = Map()
        for node, broker in cluster().image.brokers.items():
            changed = replace(
                broker,
                fenced=node not in self.active,
                broker_epoch=Offset(BROKER_EPOCH + (node in self.restarted)),
            )
            brokers = brokers.set(node, changed)
        return brokers


ELIGIBLE = OFFLINE._replace(elr=(THREE, TWO))
SECOND_IS_LONGEST = after_blackout({1: 5, 2: 9, 3: 5})
FIRST_WAS_DOWN = after_blackout({1: 9, 3: 5}, awaited=(3,))
CASES = [
    Case(1, OFFLINE._replace(isr=ALL, leader=TWO), ALL, leader=2),
    Case(1, OFFLINE._replace(isr=(THREE, TWO), elr=(ONE,)), ALL, leader=2),
    Case(2, ELIGIBLE, ALL, leader=2, allows_unclean=True, words="broker 2 is about to be elected"),
    Case(3, ELIGIBLE, (1,), leader=1, is_unclean=True, allows_unclean=True),
    Case(3, after_blackout({1: 5, 2: 9}), ALL, leader=2, is_unclean=True, allows_unclean=True),
    Case(4, ELIGIBLE, (), waits_for=(3, 2), allows_unclean=True, words="Start broker 2 or 3"),
    Case(4, after_blackout({1: 5})._replace(elr=(TWO,)), (1,), waits_for=(2,)),
    Case(5, after_blackout({1: 5}), (1,), waits_for=(2, 3), words="Start brokers 2 and 3."),
    Case(5, after_blackout({1: 5}), (1, 2), waits_for=(2, 3), words="Start broker 3."),
    Case(5, FIRST_WAS_DOWN, ALL, waits_for=(2,), words="reports only after a restart"),
    Case(5, SECOND_IS_LONGEST, (2, 3), waits_for=(1,), restarted=(1,)),
    Case(6, SECOND_IS_LONGEST, (2,), leader=2),
    Case(6, after_blackout({1: 9, 2: 9, 3: 9}, committed=10), (2, 3), leader=2, is_unclean=True),
    Case(7, after_blackout({1: 9, 2: 9, 3: 5}), (3,), waits_for=(1, 2), words="broker 1 or 2."),
    Case(7, FIRST_WAS_DOWN, (3,), waits_for=(1,), restarted=(1,), words="Start broker 1."),
    Case(8, OFFLINE, ALL, leader=3),
    Case(8, OFFLINE._replace(unclean_epoch=OFFLINE.leader_epoch), ALL, leader=3, is_unclean=True),
    Case(8, after_blackout({2: 5, 3: 5}, awaited=(2, 3), unfit=(1,)), (2, 3), leader=3),
    Case(9, OFFLINE, (1, 2), waits_for=(3,), words="the last leader is not active. Start broker 3"),
    Case(10, OFFLINE._replace(lost=(THREE,)), ALL, lost=(3,), words="broker 3 lost some"),
    Case(
        10,
        after_blackout({2: 9, 3: 5}, awaited=(2, 3), unfit=(1,)),
        (3,),
        lost=(1,),
        words="Start brokers 1 and 2 if you can. Then `kafka-leader-election",
    ),
]


def test_each_outcome_has_one_row_and_each_row_has_a_case() -> None:
    assert list(DOCUMENTED.values()) == list(Outcome)
    assert {case.row for case in CASES} == DOCUMENTED.keys()


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"row-{case.row}")
def test_an_election_has_the_outcome_of_its_row(case: Case) -> None:
    brokers = case.brokers()
    result = election.elect(
        case.partition, brokers, case.active.__contains__, allows_unclean=case.allows_unclean
    )
    assert result == Election(
        DOCUMENTED[case.row],
        NodeId(case.leader),
        case.is_unclean,
        nodes(*case.waits_for),
        nodes(*case.lost),
    )
    assert case.words in offline_reason("orders", case.partition, brokers)


def test_a_watch_names_only_brokers_whose_start_changes_the_partition() -> None:
    advice = "Start broker 2 or 3. If a broker is already running"
    assert advice in lasting_offline_reason("orders", ELIGIBLE)
    assert "broker" not in lasting_offline_reason("orders", FIRST_WAS_DOWN)
