"""When the failure detector says that a broker is lost, and when it grants leases."""

from dataclasses import replace
from uuid import UUID

import pytest

from controller.active.failure_detector import FailureDetector
from controller.plan.brokers import ProcessState
from klamm.common.ids import NodeId, Offset
from klamm.metadata.image import BrokerImage

TIMEOUT_MS = 9_000
BROKERS = {
    NodeId(number): BrokerImage(
        broker_id=NodeId(number),
        broker_epoch=Offset(10 * number),
        incarnation_id=UUID(int=number),
        history_id=UUID(int=0),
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
        detector.on_pings_began(broker, BROKERS, 0)
        detector.on_heartbeat(broker, 0)
    for event in events:
        at, number, what = event.split(maxsplit=2)
        now_ms = int(at.rstrip(":"))
        broker = BROKERS[NodeId(int(number))]
        match what:
            case "pings end":
                detector.on_pings_ended(broker, BROKERS, now_ms)
            case "pings begin":
                detector.on_pings_began(broker, BROKERS, now_ms)
            case "beats":
                detector.on_heartbeat(broker, now_ms)
            case "accepts":
                detector.on_port_accepted(broker)
            case "refuses":
                detector.on_port_refused(broker, now_ms)
            case _:
                assert what == "sees an election"
                detector.on_elected(now_ms)
    return detector


def beats(first_ms: int, last_ms: int, interval_ms: int = 200) -> list[str]:
    return [f"{at_ms}: 1 beats" for at_ms in range(first_ms, last_ms + 1, interval_ms)]


CUT = "400: 1 pings end", "500: 2 pings end"
DEAD = "0: 1 accepts", "1: 1 pings end", "2: 1 refuses"
CASES = {
    "busy": ((), TIMEOUT_MS),
    "frozen": (("500: 1 pings end",), 850),
    "reset while busy": (("2000: 1 pings end",), 2_250),
    "reconnected": (("100: 1 pings end", "150: 1 pings begin"), TIMEOUT_MS),
    "reconnected before the end is seen": (("1: 1 pings begin", "2: 1 pings end"), TIMEOUT_MS),
    "reset that only the controller sees": (("1: 1 pings end", "200: 1 beats"), 1_050),
    "falters": (("500: 1 pings end", *beats(800, 2_800)), 2_800 + 850),
    "falters for long": (("500: 1 pings end", *beats(60_000, 61_000)), 61_000 + 850),
    "falters twice": (
        (
            *("1: 1 pings end", *beats(200, 2_800)),
            *("2900: 1 pings begin", "2950: 1 pings end", *beats(3_000, 4_000)),
        ),
        4_000 + 850,
    ),
    "port for pings blocked": (("1: 1 pings end", *beats(200, 3_000)), 3_000 + TIMEOUT_MS),
    "link too slow for pings": (
        ("1: 1 pings end", *beats(1_000, 4_000, 1_000)),
        4_000 + TIMEOUT_MS,
    ),
    "killed": (DEAD, 2),
    "behind a firewall": (DEAD[1:], 850),
    "heard after its port has refused": ((*DEAD, "100: 1 beats"), 950),
    "silent with most others": (CUT, TIMEOUT_MS),
    "last to return": ((*CUT, "900: 2 pings begin"), 900 + 3_000),
    "cut off again before it has returned": (
        (*CUT, "3000: 2 pings begin", "4000: 2 pings end", "4100: 3 pings end"),
        TIMEOUT_MS,
    ),
    "silent long after another": (("500: 2 pings end", "4000: 1 pings end"), 4_250),
    "silent beside a dead one": (
        ("0: 2 accepts", "1: 2 pings end", "2: 2 refuses", "500: 1 pings end"),
        850,
    ),
    "killed with most others": (("0: 2 pings end", "0: 3 pings end", *DEAD), 2),
    "lost with the former controller": (("500: 1 pings end", "700: 1 sees an election"), 1_200),
    "busy during an election": (("700: 1 sees an election",), 700 + TIMEOUT_MS),
}


@pytest.mark.parametrize(
    ("events", "now_ms", "expected"),
    [
        pytest.param((), TIMEOUT_MS - 1, (), id="all are busy"),
        pytest.param(CUT, 850, (), id="heartbeats may only be late"),
        pytest.param(CUT, 851, (1, 2), id="most are silent"),
        pytest.param((*CUT, *beats(200, 2_000)), 2_100, (2,), id="one still sends heartbeats"),
        pytest.param((*CUT, "900: 2 pings begin"), 901, (1,), id="one has returned"),
        pytest.param(("2000: 1 pings end",), 2_250, (), id="a busy one may be reconnecting"),
        pytest.param(DEAD, 2, (1,), id="killed"),
    ],
)
def test_when_a_broker_is_reported_as_unresponsive(
    events: tuple[str, ...], now_ms: int, expected: tuple[int, ...]
) -> None:
    detector = after(*events)
    assert detector.unresponsive(BROKERS, now_ms) == expected
    fenced = {node_id: replace(broker, fenced=True) for node_id, broker in BROKERS.items()}
    assert detector.unresponsive(fenced, now_ms) == ()


def test_brokers_that_never_reach_a_new_controller_are_reported_as_unresponsive() -> None:
    detector = FailureDetector(TIMEOUT_MS)
    detector.on_elected(0)
    detector.on_heartbeat(ONE, 100)
    detector.on_pings_began(TWO, BROKERS, 100)
    assert detector.unresponsive(BROKERS, 1_000) == ()
    assert detector.unresponsive(BROKERS, 3_001) == (THREE.broker_id,)


@pytest.mark.parametrize(
    ("events", "now_ms", "expected"),
    [
        pytest.param((), TIMEOUT_MS - 1, "RESPONDING", id="busy"),
        pytest.param((), TIMEOUT_MS, "LOST", id="hangs"),
        pytest.param(DEAD, 2, "LOST", id="killed"),
        pytest.param(("2000: 1 pings end",), 2_249, "RESPONDING", id="may be reconnecting"),
        pytest.param(("500: 1 pings end",), 850, "LOST", id="its machine is lost"),
        pytest.param(CUT, 851, "UNCONFIRMED", id="lost with most others"),
        pytest.param((*CUT, *beats(200, 5_000)), 5_100, "RESPONDING", id="only heartbeats"),
        pytest.param(("5000: 1 sees an election",), 5_000, "RESPONDING", id="pinged as a standby"),
        pytest.param((*CUT, "5000: 1 sees an election"), 5_499, "AWAITED", id="just elected"),
        pytest.param((*CUT, "5000: 1 sees an election"), 5_500, "UNCONFIRMED", id="no contact"),
        pytest.param((*DEAD, "5000: 1 sees an election"), 5_000, "LOST", id="killed earlier"),
    ],
)
def test_the_state_of_a_process_whose_id_is_wanted(
    events: tuple[str, ...], now_ms: int, expected: str
) -> None:
    assert after(*events).process_state(ONE, now_ms) is ProcessState[expected]


def test_a_new_controller_does_not_wait_for_a_fenced_broker() -> None:
    detector = FailureDetector(TIMEOUT_MS)
    detector.on_elected(0)
    assert detector.process_state(replace(ONE, fenced=True), 0) is ProcessState.UNCONFIRMED


def test_without_fast_failover_a_heartbeat_does_not_delay_a_restart() -> None:
    detector = FailureDetector(TIMEOUT_MS, fast_failover=False)
    detector.on_elected(0)
    detector.on_heartbeat(ONE, 0)
    assert detector.process_state(ONE, 1) is ProcessState.UNCONFIRMED


@pytest.mark.parametrize("case", CASES)
def test_when_a_broker_is_lost(case: str) -> None:
    events, expected_ms = CASES[case]
    detector = after(*events)
    assert detector.lost_at_ms(ONE) == expected_ms
    assert ONE.broker_id in detector.lost(BROKERS, expected_ms)
    assert ONE.broker_id not in detector.lost(BROKERS, expected_ms - 1)


def test_pings_that_stay_blocked_for_most_brokers_do_not_delay_another_verdict() -> None:
    brokers = {NodeId(number): replace(ONE, broker_id=NodeId(number)) for number in range(1, 6)}
    lost, _, *blocked = brokers.values()
    detector = FailureDetector(TIMEOUT_MS)
    detector.on_elected(-60_000)
    for broker in brokers.values():
        detector.on_pings_began(broker, brokers, 0)
    for broker in blocked:
        detector.on_pings_ended(broker, brokers, 0)
    for now_ms in range(0, 3_001, 200):
        for broker in brokers.values():
            detector.on_heartbeat(broker, now_ms)
    detector.on_pings_ended(lost, brokers, 3_500)
    assert detector.lost_at_ms(lost) == 3_000 + 850
    assert detector.lost(brokers, 3_000 + 850) == (lost.broker_id,)


def test_what_was_seen_of_one_process_says_nothing_about_the_next() -> None:
    detector = after(*DEAD)
    again = replace(ONE, broker_epoch=Offset(99))
    detector.on_heartbeat(again, 100)
    detector.on_port_refused(ONE, 101)
    detector.on_pings_began(ONE, BROKERS, 102)
    detector.on_pings_ended(ONE, BROKERS, 103)
    assert detector.lost_at_ms(again) == 100 + TIMEOUT_MS


@pytest.mark.parametrize(
    ("events", "may_unfence"),
    [
        (beats(2_000, 3_000), False),
        ([*beats(2_000, 3_000), "3100: 1 pings begin"], True),
        (beats(2_000, 5_000), True),
    ],
)
def test_a_broker_stays_fenced_until_its_pings_are_back_or_given_up(
    events: list[str], may_unfence: bool
) -> None:
    assert after("500: 1 pings end", *events).may_unfence(ONE) == may_unfence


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
