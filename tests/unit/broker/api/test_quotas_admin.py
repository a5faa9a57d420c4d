"""DescribeClientQuotas and AlterClientQuotas (KIP-546), with the results of Kafka 4.4."""

from typing import Any

import pytest

from klamm.common.errors import ErrorCode, UnreachableError
from klamm.metadata.quotas import entity
from klamm.metadata.records import ClientQuotaRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    OpData,
    RequestEntryData,
)
from klamm.protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    EntityData,
)
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker

DESCRIBE = ApiKey.DESCRIBE_CLIENT_QUOTAS
ALTER = ApiKey.ALTER_CLIENT_QUOTAS
BYTES = "producer_byte_rate"
CONNECTIONS = "connection_creation_rate"
EXACT = 0
DEFAULT = 1
ANY = 2

SET = {
    "u c": entity(user="u", client_id="c"),
    "* c": entity(user="", client_id="c"),
    "u *": entity(user="u", client_id=""),
    "u": entity(user="u"),
    "*": entity(user=""),
    "c": entity(client_id="c"),
    "ip": entity(ip="1.2.3.4"),
}


def fits(kind: str, match: int, name: str | None = None) -> ComponentData:
    return ComponentData(entity_type=kind, match_type=match, match=name)


@pytest.mark.parametrize("version", versions(DESCRIBE))
@pytest.mark.parametrize(
    ("components", "found", "strictly"),
    [
        ([], "u c,* c,u *,u,*,c,ip", ""),
        ([fits("user", EXACT, "u")], "u c,u *,u", "u"),
        ([fits("user", DEFAULT)], "* c,*", "*"),
        ([fits("user", ANY)], "u c,* c,u *,u,*", "u,*"),
        ([fits("user", ANY), fits("client-id", ANY)], "u c,* c,u *", "u c,* c,u *"),
        ([fits("client-id", EXACT, "c")], "u c,* c,c", "c"),
        ([fits("ip", ANY)], "ip", "ip"),
        ([fits("user", EXACT, "nobody")], "", ""),
        ([fits("user", EXACT, "")], "", ""),
    ],
)
async def test_which_quotas_match_a_filter(
    one: OneBroker, components: list[ComponentData], found: str, strictly: str, version: int
) -> None:
    for name, whose in SET.items():
        key = CONNECTIONS if name == "ip" else BYTES
        one.metadata.write(ClientQuotaRecord(whose, key, 7.0))
    for strict, names in ((False, found), (True, strictly)):
        request = DescribeClientQuotasRequest(components=components, strict=strict)
        answer = await ask(one, DESCRIBE, request, version)
        assert {_key(entry.entity) for entry in answer.entries} == {
            SET[part] for part in names.split(",") if part
        }
        assert {row.value for entry in answer.entries for row in entry.values} <= {7.0}


def _key(parts: list[EntityData]) -> Any:
    return tuple((part.entity_type, part.entity_name or "") for part in parts)


@pytest.mark.parametrize(
    ("components", "code"),
    [
        ([fits("ip", ANY), fits("user", ANY)], ErrorCode.INVALID_REQUEST),
        ([fits("user", ANY), fits("user", ANY)], ErrorCode.INVALID_REQUEST),
        ([fits("topic", ANY)], ErrorCode.UNSUPPORTED_VERSION),
        ([fits("", ANY)], ErrorCode.INVALID_REQUEST),
        ([fits("user", 3)], ErrorCode.INVALID_REQUEST),
        ([fits("user", EXACT)], ErrorCode.INVALID_REQUEST),
        ([fits("user", DEFAULT, "u")], ErrorCode.INVALID_REQUEST),
        ([fits("user", ANY, "u")], ErrorCode.INVALID_REQUEST),
    ],
)
async def test_invalid_filters_are_refused(
    one: OneBroker, components: list[ComponentData], code: ErrorCode
) -> None:
    answer = await ask(one, DESCRIBE, DescribeClientQuotasRequest(components=components))
    assert (answer.error_code, answer.entries) == (code, None)


def altering(name: str | None, value: float | None) -> RequestEntryData:
    return RequestEntryData(
        entity=[EntityData(entity_type="user", entity_name=name)],
        ops=[OpData(key=BYTES, value=value or 0.0, remove=value is None)],
    )


@pytest.mark.parametrize("version", versions(ALTER))
async def test_quotas_can_be_set_and_removed(one: OneBroker, version: int) -> None:
    entries = [altering("ada", 5.0), altering("", 6.0), altering(None, 7.0)]
    answer = await ask(one, ALTER, AlterClientQuotasRequest(entries=entries), version)
    assert [entry.error_code for entry in answer.entries] == [0, ErrorCode.INVALID_REQUEST, 0]
    assert [entry.entity[0].entity_name for entry in answer.entries] == ["ada", "", None]
    quotas = one.metadata.image.quotas
    assert {key: dict(value) for key, value in quotas.items()} == {
        entity(user="ada"): {BYTES: 5.0},
        entity(user=""): {BYTES: 7.0},
    }
    await ask(one, ALTER, AlterClientQuotasRequest(entries=[altering("ada", None)]), version)
    assert list(one.metadata.image.quotas) == [entity(user="")]


async def test_altering_without_controllers_times_out(one: OneBroker) -> None:
    one.controllers.failure = UnreachableError("no controller answers")
    answer = await ask(one, ALTER, AlterClientQuotasRequest(entries=[altering("ada", 5.0)]))
    assert [entry.error_code for entry in answer.entries] == [ErrorCode.REQUEST_TIMED_OUT]
    many = AlterClientQuotasRequest(entries=[altering("ada", 5.0)] * 1_001)
    assert (
        "entities are allowed, got 1001" in (await ask(one, ALTER, many)).entries[0].error_message
    )
