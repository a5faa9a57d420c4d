"""AlterUserScramCredentials."""

from pathlib import Path

import pytest

from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from tests.unit.broker.api.asking import ask, message
from tests.unit.broker.api.one_broker import OneBroker

ALTER = ApiKey.ALTER_USER_SCRAM_CREDENTIALS


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "mechanisms", "code"),
    [
        ("", (1, 1), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        ("ada", (9, 1), ErrorCode.UNSUPPORTED_SASL_MECHANISM),
        ("ada", (1, 9), ErrorCode.DUPLICATE_RESOURCE),
    ],
)
async def test_a_users_first_mistake_is_reported(
    tmp_path: Path, name: str, mechanisms: tuple[int, ...], code: ErrorCode
) -> None:
    upsertions = [{"name": name, "mechanism": number, "iterations": 4_096} for number in mechanisms]
    response = await ask(OneBroker(tmp_path), ALTER, message(ALTER, {"upsertions": upsertions}))
    assert [(result.user, result.error_code) for result in response.results] == [(name, code)]
