"""The brokers' sessions, with times that the test gives (KAFKA-15019)."""

from controller.active.sessions import EXTRA_MS, NEVER_MS, Sessions
from klamm.common.ids import NodeId, Offset

ONE, TWO = NodeId(1), NodeId(2)
EPOCH = {ONE: Offset(3), TWO: Offset(4)}
TIMEOUT_MS, GRACE_MS = 9_000, 50


def expired(held: Sessions, now_ms: int) -> tuple[NodeId, ...]:
    return tuple(session.broker_id for session in held.remove_expired(now_ms))


def sessions() -> Sessions:
    made = Sessions(TIMEOUT_MS, GRACE_MS)
    made.begin(ONE, Offset(3), 0)
    return made


def test_a_session_ends_after_its_timeout() -> None:
    held = sessions()
    assert expired(held, TIMEOUT_MS - 1) == ()
    assert expired(held, TIMEOUT_MS) == (ONE,)
    assert expired(held, TIMEOUT_MS) == (), "an expired session is reported twice"


def test_a_heartbeat_extends_the_session() -> None:
    held = sessions()
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(5), 4_000)
    assert expired(held, TIMEOUT_MS) == ()
    assert held.next_deadline_ms() == 4_000 + TIMEOUT_MS


def test_a_broker_is_fenced_early_only_if_both_heartbeats_and_pings_have_stopped() -> None:
    held = sessions()
    held.on_pings_began(ONE)
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(5), 100, fence_after_ms=700)
    assert held.next_deadline_ms() == 100 + TIMEOUT_MS, "it is only busy"
    held.on_pings_began(ONE)
    held.on_pings_ended(ONE)
    assert held.next_deadline_ms() == 100 + TIMEOUT_MS, "an earlier connection has ended"
    held.on_pings_ended(ONE)
    assert held.next_deadline_ms() == 800
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(5), 600)
    assert held.next_deadline_ms() == 600 + TIMEOUT_MS, "its link is too slow for pings"


def test_a_broker_that_responds_to_pings_is_not_fenced_before_its_lease_has_ended() -> None:
    """It may not know that its stream of heartbeats was closed."""
    held = sessions()
    stream = held.on_stream_opened(ONE, EPOCH[ONE], 0)
    held.on_pings_began(ONE)
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(5), 100, fence_after_ms=700)
    held.on_stream_closed(ONE, stream, 200)
    assert held.next_deadline_ms() == 800
    held.on_pings_ended(ONE)
    assert held.next_deadline_ms() == 200 + GRACE_MS


def test_a_session_ends_after_the_grace_period_if_its_stream_breaks() -> None:
    held = sessions()
    stream = held.on_stream_opened(ONE, Offset(3), 100)
    held.on_stream_closed(ONE, stream, 200)
    assert held.next_deadline_ms() == 250
    assert expired(held, 249) == ()
    assert expired(held, 250) == (ONE,)


def test_a_stream_that_is_reopened_within_the_grace_period_keeps_the_session() -> None:
    held = sessions()
    held.on_stream_closed(ONE, held.on_stream_opened(ONE, Offset(3), 100), 200)
    held.on_stream_opened(ONE, Offset(3), 240)
    assert expired(held, 1_000) == ()


def test_the_end_of_a_replaced_stream_is_ignored() -> None:
    held = sessions()
    old = held.on_stream_opened(ONE, Offset(3), 100)
    held.on_stream_opened(ONE, Offset(3), 110)
    held.on_stream_closed(ONE, old, 120)
    assert expired(held, 1_000) == ()


def test_a_broker_is_alive_until_its_session_ends() -> None:
    held = sessions()
    assert held.is_alive(ONE, 10)
    assert not held.is_alive(TWO, 10)
    assert not held.is_alive(ONE, TIMEOUT_MS)
    held.on_stream_closed(ONE, held.on_stream_opened(ONE, Offset(3), 20), 30)
    assert not held.is_alive(ONE, 31), (
        "the session must end at once with its stream, because a new process may register"
    )


def test_deadlines_are_extended_by_the_time_that_the_controller_was_blocked() -> None:
    held = sessions()
    held.on_stream_closed(ONE, held.on_stream_opened(ONE, Offset(3), 100), 200)
    held.extend_deadlines(5_000)
    assert expired(held, 5_249 + EXTRA_MS) == ()
    assert expired(held, 5_250 + EXTRA_MS) == (ONE,)


def test_the_lowest_offset_that_all_brokers_have_applied() -> None:
    held = sessions()
    held.begin(TWO, Offset(4), 0)
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(10), 1)
    held.on_heartbeat(TWO, EPOCH[TWO], Offset(7), 1)
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(9), 2)
    assert held.lowest_applied((ONE, TWO)) == 7
    assert held.lowest_applied((ONE,)) == 10
    assert held.lowest_applied(()) == NEVER_MS


def test_a_heartbeat_on_an_old_stream_begins_a_new_session() -> None:
    """A process was paused, so that it was fenced, and resumed. When it is killed, its stream ends
    the new session."""
    held = sessions()
    stream = held.on_stream_opened(ONE, EPOCH[ONE], 0)
    assert expired(held, TIMEOUT_MS) == (ONE,)
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(9), 20_000)
    held.on_stream_closed(ONE, stream, 20_100)
    assert expired(held, 20_100 + GRACE_MS) == (ONE,)


def test_open_streams_are_remembered_when_the_node_leads_again() -> None:
    held = sessions()
    stream = held.on_stream_opened(ONE, EPOCH[ONE], 0)
    held.clear()
    held.begin(ONE, EPOCH[ONE], 100)
    held.on_stream_closed(ONE, stream, 200)
    assert expired(held, 200 + GRACE_MS) == (ONE,)


def test_a_stream_with_an_old_broker_epoch_is_not_used_for_a_new_session() -> None:
    held = sessions()
    stream = held.on_stream_opened(ONE, EPOCH[ONE], 0)
    held.begin(ONE, Offset(8), 10)
    held.on_stream_closed(ONE, stream, 20)
    assert held.is_alive(ONE, 30)


def test_a_stream_that_ended_while_another_controller_led_is_forgotten() -> None:
    held = sessions()
    stream = held.on_stream_opened(ONE, EPOCH[ONE], 0)
    held.clear()
    held.on_stream_closed(ONE, stream, 10)
    held.begin(ONE, EPOCH[ONE], 20)
    assert held.next_deadline_ms() == 20 + TIMEOUT_MS


def test_a_new_leader_lists_brokers_that_have_not_contacted_it() -> None:
    held = Sessions(TIMEOUT_MS, GRACE_MS)
    for node_id in (ONE, TWO):
        held.begin(node_id, EPOCH[node_id], 0, has_contacted=False)
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(5), 100)
    (silent,) = held.without_contact()
    assert silent.broker_id == TWO
    held.expire(silent, 400)
    assert expired(held, 400) == (TWO,)


def test_a_heartbeat_during_the_listener_check_keeps_the_session() -> None:
    held = Sessions(TIMEOUT_MS, GRACE_MS)
    held.begin(ONE, EPOCH[ONE], 0, has_contacted=False)
    (silent,) = held.without_contact()
    held.on_heartbeat(ONE, EPOCH[ONE], Offset(5), 390)
    held.expire(silent, 400)
    assert expired(held, 500) == ()


def test_a_stream_from_an_earlier_leadership_counts_as_contact() -> None:
    """This node was the leader before."""
    held = sessions()
    held.on_stream_opened(ONE, EPOCH[ONE], 0)
    held.clear()
    held.begin(ONE, EPOCH[ONE], 100, has_contacted=False)
    assert held.without_contact() == ()
