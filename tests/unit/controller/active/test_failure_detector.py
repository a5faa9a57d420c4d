"""When the failure detector says that a broker is lost, and when it grants leases."""

from dataclasses import replace
from uuid import UUID

import pytest

from controller.active.failure_detector import NEVER_MS, FailureDetector
from klamm.common.ids import NodeId, Offset
from klamm.common.metadata.image import BrokerImage

TIMEOUT_MS = 9_000
BROKERS = {
    NodeId(number): BrokerImage(
        broker_id=NodeId(number),
        broker_epoch=Offset(10 * number),
        incarnation_id=UUID(int=number),
        endpoints=(),
        fenced=False,
    )
    for number in (1, 2, 3)
}
ONE, TWO, THREE = BROKERS.values()


def after(*events: str) -> FailureDetector:
    """A detector that was elected long ago, and has had pings and a heartbeat from all brokers at
    time 0. Then come the events, such as "100: 1 pings end"."""
    detector = FailureDetector(TIMEOUT_MS)
    detector.on_elected(-60_000)
    for broker in BROKERS.values():
        detector.on_pings_began(broker)
        detector.on_heartbeat(broker, 0, is_pinged=True)
    for event in events:
        at, number, what = event.split(maxsplit=2)
        now_ms, broker = int(at.rstrip(":")), BROKERS[NodeId(int(number))]
        match what:
            case "pings end":
                detector.on_pings_ended(broker, BROKERS, now_ms)
            case "pings begin":
                detector.on_pings_began(broker)
            case "beats" | "beats without pings":
                detector.on_heartbeat(broker, now_ms, is_pinged=what == "beats")
            case "accepts":
                detector.on_port_accepted(broker)
            case "refuses":
                detector.on_port_refused(broker)
            case _:
                assert what == "sees an election"
                detector.on_elected(now_ms)
    return detector


DEAD = "0: 1 accepts", "1: 1 pings end", "2: 1 refuses"
CASES = {
    "busy": ((), TIMEOUT_MS),
    "frozen": (("500: 1 pings end",), 850),
    "reset while busy": (("2000: 1 pings end",), 2_250),
    "reconnected": (("100: 1 pings end", "150: 1 pings begin"), TIMEOUT_MS),
    "reconnected before the end is seen": (("1: 1 pings begin", "2: 1 pings end"), TIMEOUT_MS),
    "reset that only the controller sees": (("1: 1 pings end", "200: 1 beats"), 1_050),
    "link too slow for pings": (("1: 1 pings end", "9: 1 beats without pings"), 9 + TIMEOUT_MS),
    "killed": (DEAD, -NEVER_MS),
    "behind a firewall": (DEAD[1:], 850),
    "heard after its port has refused": ((*DEAD, "100: 1 beats"), 950),
    "silent with most others": (("400: 1 pings end", "500: 2 pings end"), TIMEOUT_MS),
    "last to return": (("400: 1 pings end", "500: 2 pings end", "900: 2 pings begin"), TIMEOUT_MS),
    "silent beside a dead one": (
        ("0: 2 accepts", "1: 2 pings end", "2: 2 refuses", "500: 1 pings end"),
        850,
    ),
    "killed with most others": (("0: 2 pings end", "0: 3 pings end", *DEAD), -NEVER_MS),
    "lost with the former controller": (("500: 1 pings end", "700: 1 sees an election"), 1_200),
    "busy during an election": (("700: 1 sees an election",), 700 + TIMEOUT_MS),
}


@pytest.mark.parametrize("case", CASES)
def test_when_a_broker_is_lost(case: str) -> None:
    events, expected_ms = CASES[case]
    detector = after(*events)
    assert detector.lost_at_ms(ONE) == expected_ms
    assert ONE.broker_id in detector.lost(BROKERS, expected_ms)
    assert ONE.broker_id not in detector.lost(BROKERS, expected_ms - 1)


def test_what_was_seen_of_one_process_says_nothing_about_the_next() -> None:
    detector, again = after(*DEAD), replace(ONE, broker_epoch=Offset(99))
    detector.on_heartbeat(again, 100, is_pinged=False)
    detector.on_port_refused(ONE)
    assert detector.lost_at_ms(again) == 100 + TIMEOUT_MS


def test_a_broker_is_not_lost_within_its_lease() -> None:
    detector = after("1: 1 pings end")
    assert detector.grant_lease(ONE, 600)
    assert detector.lost_at_ms(ONE) == 1_100


def test_a_broker_that_is_to_lose_a_partition_gets_no_lease_for_a_while() -> None:
    detector = after()
    assert detector.grant_lease(ONE, 0)
    assert detector.end_leases([TWO], 100) == 0
    assert detector.end_leases([ONE, TWO], 100) == 400
    assert [detector.grant_lease(broker, 500) for broker in (ONE, THREE)] == [False, True]
    assert detector.end_leases([ONE, TWO], 500) == 0
    assert detector.grant_lease(ONE, 900)
    assert not detector.grant_lease(replace(TWO, fenced=True), 900)
