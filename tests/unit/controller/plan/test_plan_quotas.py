"""Which client quotas can be set, with the error codes of Apache Kafka 4.4."""

import math

import pytest

from controller.plan import quotas
from controller.plan.quotas import AlterQuotas
from controller.plan.view import View
from klamm.common.errors import ErrorCode
from klamm.metadata.records import QuotaEntity
from tests.unit.controller.plan.views import cluster, replayed

VIEW = cluster()
ADA: QuotaEntity = (("user", "ada"),)
BYTES = "producer_byte_rate"
MUTATIONS = "controller_mutation_rate"
CONNECTIONS = "connection_creation_rate"


def altered(view: View, entity: QuotaEntity, **values: float | None) -> View:
    decision = quotas.alter(view, (AlterQuotas(entity, tuple(values.items())),))
    assert decision.results[0].error is ErrorCode.NONE, decision.results[0].message
    return replayed(view, decision.records)


def held(view: View) -> dict[QuotaEntity, dict[str, float]]:
    return {entity: dict(values) for entity, values in view.image.quotas.items()}


def test_quotas_are_set_changed_and_removed() -> None:
    view = altered(VIEW, ADA, producer_byte_rate=5, request_percentage=0.5)
    assert held(view) == {ADA: {BYTES: 5.0, "request_percentage": 0.5}}
    again = quotas.alter(view, (AlterQuotas(ADA, ((BYTES, 5.0), ("unknown", None))),))
    assert (again.records, again.results[0].error) == ((), ErrorCode.NONE), (
        "an unchanged quota must not be written"
    )
    view = altered(view, ADA, producer_byte_rate=None, request_percentage=None)
    assert held(view) == {}


def test_entities_are_normalized_and_the_default_is_a_separate_one() -> None:
    view = altered(VIEW, (("user", "ada"), ("client-id", "")), producer_byte_rate=5)
    view = altered(view, (("client-id", ""), ("user", "ada")), producer_byte_rate=6)
    assert held(view) == {(("client-id", ""), ("user", "ada")): {BYTES: 6.0}}


@pytest.mark.parametrize(
    ("entity", "key", "value"),
    [
        ((), BYTES, 1),
        ((("topic", "t"),), BYTES, 1),
        ((("user", "a"), ("user", "b")), BYTES, 1),
        ((("user", "a"), ("ip", "1.2.3.4")), BYTES, 1),
        ((("ip", "1.2.3.4"),), BYTES, 1),
        ((("ip", "db.example"),), CONNECTIONS, 1),
        ((("ip", ""),), CONNECTIONS, 1.5),
        ((("ip", ""),), CONNECTIONS, 2**31),
        (ADA, CONNECTIONS, 1),
        (ADA, "unknown", 1),
        (ADA, BYTES, 0),
        (ADA, BYTES, -1),
        (ADA, BYTES, 1.5),
        (ADA, BYTES, 1e30),
        (ADA, MUTATIONS, math.nan),
        (ADA, MUTATIONS, math.inf),
    ],
)
def test_invalid_quotas_are_refused(entity: QuotaEntity, key: str, value: float) -> None:
    good = AlterQuotas((("ip", "::1"),), ((CONNECTIONS, 3.0),))
    wrong = AlterQuotas(entity, ((BYTES, None), (key, value)))
    decision = quotas.alter(VIEW, (wrong, good))
    codes = [result.error for result in decision.results]
    assert codes == [ErrorCode.INVALID_REQUEST, ErrorCode.NONE]
    assert len(decision.records) == 1, "the other entity must be changed"


def test_a_repeated_entity_is_refused() -> None:
    rows = tuple(AlterQuotas(ADA, ((BYTES, value),)) for value in (1.0, 2.0))
    decision = quotas.alter(VIEW, rows)
    assert not decision.records
    assert {result.error for result in decision.results} == {ErrorCode.INVALID_REQUEST}


def test_the_number_of_quotas_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quotas, "ENTITIES_MAX", 2)
    asked = [AlterQuotas((("user", name),), ((BYTES, 1.0),)) for name in ("ada", "bob", "eve")]
    decision = quotas.alter(VIEW, tuple(asked))
    refused = [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.POLICY_VIOLATION]
    assert [result.error for result in decision.results] == refused
    full = replayed(VIEW, decision.records)
    assert held(altered(full, ADA, producer_byte_rate=2))[ADA] == {BYTES: 2.0}


def test_validate_only_writes_nothing() -> None:
    asked = (AlterQuotas(ADA, ((BYTES, 1.0),)),)
    decision = quotas.alter(VIEW, asked, validate_only=True)
    assert (decision.records, decision.results[0].error) == ((), ErrorCode.NONE)
