"""What clients may use of a broker, at times that the test gives."""

import math
import random

import pytest

from broker.quotas.clients import ClientQuotas
from broker.quotas.connections import ConnectionQuotas
from broker.quotas.rate import RATES_MAX, Rate, Rates, Windows
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.config.listeners import normalize_address
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY
from klamm.metadata.quotas import Client, entity
from klamm.metadata.records import ClientQuotaRecord, QuotaEntity

PRODUCE = "producer_byte_rate"
FETCH = "consumer_byte_rate"
REQUEST = "request_percentage"
APP = Client("ada", "app")
OTHER = Client("bob", "app")
SPAN_MS = 10_000
"""The time over which an idle client's rate is measured."""


def following(
    target: ClientQuotas | ConnectionQuotas, *quotas: tuple[QuotaEntity, str, float | None]
) -> None:
    delta = MetadataDelta(EMPTY)
    for whose, key, value in quotas:
        delta.replay(ClientQuotaRecord(whose, key, value), Offset(0))
    target.publish(delta, delta.apply(OffsetAndEpoch(Epoch(1), Offset(1))))


def quotas(*found: tuple[QuotaEntity, str, float | None]) -> ClientQuotas:
    made = ClientQuotas()
    following(made, *found)
    return made


def test_without_quotas_nothing_is_limited() -> None:
    assert not ClientQuotas().has_quotas
    assert not quotas((entity(ip=""), "connection_creation_rate", 1.0)).has_quotas
    assert quotas((entity(user="ada"), PRODUCE, 1.0)).has_quotas
    removed = (entity(user="ada"), PRODUCE, None)
    assert not quotas((entity(user="ada"), PRODUCE, 1.0), removed).has_quotas


@pytest.mark.parametrize("seed", range(5))
def test_a_client_that_waits_as_told_keeps_its_quota(seed: int) -> None:
    """In any minute, except for one window at the beginning."""
    rng = random.Random(seed)
    rate = Rate(Windows())
    now_ms = 0
    used = 0.0
    while now_ms < 60_000:
        amount = rng.choice([10, 100, 2_000])
        rate.record(amount, now_ms)
        used += amount
        now_ms += rng.choice([1, 10, 200]) + rate.wait_ms(1_000, now_ms)
    assert 0.6 * 60_000 < used < 1.2 * (60_000 + SPAN_MS)


def test_the_throttle_time_for_bytes_over_the_quota() -> None:
    """The numbers are those of Apache Kafka 4.4."""
    mine = quotas((entity(client_id="app"), PRODUCE, 10_000.0))
    waits = [mine.record(PRODUCE, APP, amount, now_ms=5) for amount in (60_000, 40_000, 10_000)]
    assert waits == [0, 0, 1_000]
    assert mine.record(PRODUCE, OTHER, 1, now_ms=5) > 0, (
        "clients that share a quota must share its throttle time"
    )
    assert mine.record(PRODUCE, Client("ada", "else"), 10**9, now_ms=5) == 0
    assert mine.record(PRODUCE, APP, 1, now_ms=20_000) == 0


def test_the_throttle_time_is_limited() -> None:
    mine = quotas((entity(user=""), REQUEST, 1.0))
    assert mine.record(REQUEST, APP, 100_000, now_ms=0) == 1_000


def test_how_many_bytes_are_allowed_without_a_throttle_time() -> None:
    mine = quotas((entity(user="ada"), FETCH, 1_000.0))
    assert mine.remaining(FETCH, OTHER, now_ms=0) == math.inf
    assert mine.remaining(FETCH, APP, now_ms=0) == 10_000
    assert mine.record(FETCH, APP, 9_000, now_ms=0) == 0
    assert mine.remaining(FETCH, APP, now_ms=0) == 1_000
    assert mine.record(FETCH, APP, 3_000, now_ms=0) == 2_000
    assert mine.remaining(FETCH, APP, now_ms=0) == 1, "at least one batch must be allowed"
    assert mine.remaining(FETCH, APP, now_ms=11_000) == 10_000


def test_a_changed_quota_applies_at_once() -> None:
    mine = quotas((entity(user="ada"), PRODUCE, 1_000_000.0))
    assert mine.record(PRODUCE, APP, 100_000, now_ms=0) == 0
    following(mine, (entity(user="ada"), PRODUCE, 1_000.0))
    assert mine.record(PRODUCE, APP, 0, now_ms=0) == 90_000
    following(mine, (entity(user="ada"), PRODUCE, 1_000.0), (entity(user="ada"), PRODUCE, None))
    assert mine.record(PRODUCE, APP, 10**9, now_ms=0) == 0


def test_if_there_are_too_many_clients_the_busiest_are_remembered() -> None:
    rates: Rates[int] = Rates(Windows())
    rates.get_or_create(-1, 0).record(1_000, 0)
    for number in range(2 * RATES_MAX):
        rates.get_or_create(number, 0).record(1, 0)
    assert rates.get_or_create(-1, 0).total == 1_000


def test_the_connection_rate_of_an_address() -> None:
    mine = ConnectionQuotas()
    following(
        mine,
        (entity(ip="::1"), "connection_creation_rate", 100.0),
        (entity(ip=""), "connection_creation_rate", 1.0),
    )
    assert [mine.ip_throttle_ms("1.2.3.4", 0) for _ in range(12)] == [0] * 10 + [1_000] * 2
    assert mine.ip_throttle_ms("::ffff:1.2.3.4", 0) == 1_000
    assert mine.ip_throttle_ms("5.6.7.8", 0) == 0
    assert {mine.ip_throttle_ms("0:0:0:0:0:0:0:1", 0) for _ in range(100)} == {0}


def test_the_total_connection_rate() -> None:
    mine = ConnectionQuotas()
    assert [mine.wait_ms(0, rate_max=2) for _ in range(23)] == [0] * 20 + [500, 1_000, 1_500]


@pytest.mark.parametrize(
    ("host", "address"),
    [("::ffff:10.0.0.1", "10.0.0.1"), ("fe80::1%eth0", "fe80::1"), ("?", "?"), ("::1", "::1")],
)
def test_different_notations_of_an_address_are_the_same(host: str, address: str) -> None:
    assert normalize_address(host) == address
