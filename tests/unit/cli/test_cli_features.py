"""`klamm features`: arguments and output, with the terms of kafka-features."""

import json

import pytest

from klamm.cli.app import run
from klamm.common.errors import ApiError, ErrorCode
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from tests.unit.cli.fake_controllers import FakeControllers

HERE = ("--controller", "c1:9093")


@pytest.fixture
def controllers() -> FakeControllers:
    return FakeControllers(
        features=[
            metadata.Feature(
                name="metadata.version", finalized_level=23, min_level=23, max_level=24
            ),
            metadata.Feature(name="other.version", min_level=1, max_level=4),
        ]
    )


def asked(controllers: FakeControllers) -> admin.UpdateFeaturesRequest:
    request = controllers.asked[-2]
    assert controllers.asked[-1] == "close"
    assert isinstance(request, admin.UpdateFeaturesRequest)
    return request


def levels(controllers: FakeControllers) -> dict[str, int]:
    return {update.feature: update.level for update in asked(controllers).updates}


def test_describe_has_kafkas_columns(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["features", "describe", *HERE], controllers.network()) == 0
    told = capsys.readouterr()
    heads, first, second = (line.split() for line in told.out.splitlines())
    assert heads[0] == "Feature"
    assert heads[-2:] == ["FinalizedVersionLevel", "Epoch"]
    assert " ".join(first) == "metadata.version 23 24 (4.0-IV2) 23 42"
    assert second == ["other.version", "1", "4", "0", "42"]
    assert "klamm features upgrade" in told.err


def test_json_has_numbers_and_advice_is_printed_only_if_an_upgrade_is_possible(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    controllers.features[0].finalized_level = 24
    assert run(["features", "describe", "-o", "json", *HERE], controllers.network()) == 0
    assert json.loads(capsys.readouterr().out)[0] == {
        "feature": "metadata.version",
        "supported_min_version": 23,
        "supported_max_version": 24,
        "finalized_version_level": 24,
        "epoch": 42,
    }
    assert run(["features", "describe", *HERE], controllers.network()) == 0
    assert not capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], {"metadata.version": 24}),
        (["--metadata", "24"], {"metadata.version": 24}),
        (["--metadata", "4.0-IV2"], {"metadata.version": 24}),
        (["--feature", "a.b=2", "--metadata", "24"], {"metadata.version": 24, "a.b": 2}),
        (["--feature", "a=1", "--feature", "b=0"], {"a": 1, "b": 0}),
    ],
)
def test_upgrade(
    words: list[str],
    expected: dict[str, int],
    controllers: FakeControllers,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run(["features", "upgrade", *words, *HERE], controllers.network()) == 0
    assert levels(controllers) == expected
    assert not asked(controllers).validate_only
    assert {update.upgrade_type for update in asked(controllers).updates} == {1}
    told = capsys.readouterr().out.splitlines()
    assert len(told) == len(expected)
    if expected == {"metadata.version": 24}:
        assert told == ["metadata.version was upgraded to 24 (4.0-IV2)."]


def test_a_dry_run_shows_what_would_change(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["features", "upgrade", "--dry-run", *HERE], controllers.network()) == 0
    assert asked(controllers).validate_only
    assert capsys.readouterr().out == "metadata.version can be upgraded to 24 (4.0-IV2).\n"
    controllers.features[0].finalized_level = 24
    assert run(["features", "upgrade", *HERE], controllers.network()) == 0
    assert capsys.readouterr().out == "metadata.version is 24 (4.0-IV2) already.\n"


@pytest.mark.parametrize(("words", "kind"), [([], 2), (["--unsafe"], 3)])
def test_downgrade(words: list[str], kind: int, controllers: FakeControllers) -> None:
    words = ["features", "downgrade", "--metadata", "23", *words, *HERE]
    assert run(words, controllers.network()) == 0
    assert [update.upgrade_type for update in asked(controllers).updates] == [kind]


def test_a_refusal_prints_the_controllers_reason(
    controllers: FakeControllers, capsys: pytest.CaptureFixture[str]
) -> None:
    why = "metadata.version 24: broker 2 only supports metadata.version from 23 to 23"
    controllers.refusal = ApiError(ErrorCode.INVALID_UPDATE_VERSION, why)
    assert run(["features", "upgrade", *HERE], controllers.network()) == 1
    assert capsys.readouterr().err == f"klamm: {why} (INVALID_UPDATE_VERSION).\n"


@pytest.mark.parametrize(
    "words",
    [
        ["upgrade", "--metadata", "next"],
        ["upgrade", "--metadata", "-1"],
        ["upgrade", "--feature", "metadata.version"],
        ["upgrade", "--feature", "=3"],
        ["upgrade", "--feature", "a=b"],
        ["upgrade", "--feature", "metadata.version=24", "--metadata", "24"],
        ["downgrade"],
    ],
)
def test_invalid_arguments_exit_with_2(words: list[str], controllers: FakeControllers) -> None:
    assert run(["features", *words, *HERE], controllers.network()) == 2
    assert not controllers.asked
