"""What a broker may acknowledge, after which responses to its heartbeats."""

from broker.control.lease import LeaderLease
from broker.moments import LONG_AGO, Moment
from klamm.common.ids import Offset
from klamm.rpc.liveness import LEASE_MS, LEASE_WANTED_MS, SESSION_GRACE_MS


def granted(sent_ms: int) -> LeaderLease:
    lease = LeaderLease()
    lease.on_response(sent_ms, is_fenced=False, lease_offset=Offset(0))
    return lease


def test_a_lease_counts_from_when_the_heartbeat_was_sent() -> None:
    lease = granted(1_000)
    lease.on_response(1_200, is_fenced=False, lease_offset=None)
    lease.on_controller_lost(1_300)
    assert [lease.is_held(1_000 + ms) for ms in (LEASE_MS - 1, LEASE_MS)] == [True, False]


def test_a_lease_counts_once_the_broker_knows_the_decisions_before_it() -> None:
    lease = granted(1_000)
    lease.on_response(1_200, is_fenced=False, lease_offset=Offset(7))
    lease.on_applied(Offset(6))
    assert (lease.is_held(1_300), lease.is_held(1_500)) == (True, False)
    lease.on_applied(Offset(7))
    assert lease.is_held(1_500)


def test_an_expired_lease_confirms_the_broker_once_it_knows_the_decisions_before_it() -> None:
    lease = LeaderLease()
    lease.on_response(1_000, is_fenced=False, lease_offset=Offset(7), sent_at=Moment(5))
    assert lease.confirmed_at == LONG_AGO
    lease.on_applied(Offset(7))
    assert lease.confirmed_at == 5


def test_a_fenced_broker_has_neither_lease_nor_session() -> None:
    lease = granted(1_000)
    lease.on_response(1_100, is_fenced=True, lease_offset=None)
    assert (lease.is_held(1_100), lease.is_in_session(1_100)) == (False, False)


def test_the_session_outlasts_a_pause_and_a_short_election() -> None:
    lease = granted(0)
    assert lease.is_in_session(60_000)
    lease.on_controller_lost(60_000)
    lease.on_controller_lost(60_400)
    assert [
        lease.is_in_session(60_000 + ms) for ms in (SESSION_GRACE_MS - 1, SESSION_GRACE_MS)
    ] == [True, False]


def test_a_lease_is_wanted_only_for_a_while_after_it_was_needed() -> None:
    lease = LeaderLease()
    assert not lease.is_wanted(1_000)
    lease.on_needed(1_000)
    assert [lease.is_wanted(1_000 + ms) for ms in (LEASE_WANTED_MS - 1, LEASE_WANTED_MS)] == [
        True,
        False,
    ]
