"""Configs of running brokers: what they show, and that new values have an effect at once."""

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from broker.control.dynamic_config import DynamicConfigPublisher
from klamm.common.errors import ErrorCode
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import EMPTY
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.metadata.snapshot import difference
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from klamm.protocol.messages.list_config_resources import ListConfigResourcesRequest
from tests.unit.broker.api.asking import ask, describe_configs
from tests.unit.broker.api.one_broker import ME, FakeMetadata, OneBroker, RawClient

BROKER = 4
LOGGER = 8
METRICS = 16
SET = 0
DELETE = 1
OWN = 2
ALL = 3
STATIC = 4
DEFAULT = 5
NAME = "broker.replica.manager"


async def alter(
    one: OneBroker, kind: int, name: str, key: str, value: str | None, operation: int = SET
) -> tuple[int, str | None]:
    change = AlterableConfig(name=key, config_operation=operation, value=value)
    row = AlterConfigsResource(resource_type=kind, resource_name=name, configs=[change])
    request = IncrementalAlterConfigsRequest(resources=[row])
    (result,) = (await ask(one, ApiKey.INCREMENTAL_ALTER_CONFIGS, request)).responses
    return result.error_code, result.error_message


async def entry(one: OneBroker, key: str, name: str = str(ME)) -> Any:
    (found,) = (await describe_configs(one, BROKER, name, key)).configs
    return found


async def test_the_value_for_one_broker_counts_more_than_that_for_all(one: OneBroker) -> None:
    key = "background.threads"
    assert (await entry(one, key)).config_source == DEFAULT
    for name, value in (("", "8"), (str(ME), "9")):
        assert await alter(one, BROKER, name, key, value) == (0, None)
    shown = await entry(one, key)
    assert (shown.value, shown.config_source, shown.read_only) == ("9", OWN, False)
    assert [(row.value, row.source) for row in shown.synonyms] == [
        ("9", OWN),
        ("8", ALL),
        ("10", DEFAULT),
    ]
    shown = await entry(one, key, "")
    assert [(row.value, row.source) for row in shown.synonyms] == [("8", ALL)]


async def test_unknown_keys_are_accepted_but_hidden(one: OneBroker) -> None:
    """They may be passwords of plugins."""
    assert await alter(one, BROKER, str(ME), "no.such", "s3cret") == (0, None)
    shown = await entry(one, "no.such")
    assert (shown.value, shown.is_sensitive, shown.synonyms[0].value) == (None, True, None)


async def test_only_the_broker_itself_accepts_its_configs(one: OneBroker) -> None:
    code, why = await alter(one, BROKER, "7", "log.retention.ms", "5")
    assert code == ErrorCode.INVALID_REQUEST
    assert why == "Unexpected broker id, expected 1, but received 7"


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("max.connections", "1"),
        ("max.connections.per.ip", "1"),
        ("max.connections.per.ip.overrides", "127.0.0.1:1"),
    ],
)
async def test_a_new_limit_of_connections_has_an_effect_at_once(
    key: str, value: str, tmp_path: Path
) -> None:
    async with OneBroker(tmp_path).serving() as one:
        port = one.listeners.ports["PLAINTEXT"]
        first = await RawClient.connect(port)
        await first.ask(ApiKey.API_VERSIONS, 3, ApiVersionsRequest())
        assert await alter(one, BROKER, "", key, value) == (0, None)
        assert await (await RawClient.connect(port)).is_closed()
        assert await alter(one, BROKER, "", key, None, DELETE) == (0, None)
        second = await RawClient.connect(port)
        await second.ask(ApiKey.API_VERSIONS, 3, ApiVersionsRequest())


def test_a_broker_begins_with_its_dynamic_configs() -> None:
    """It may get them in a snapshot. Another version may have accepted values that are invalid
    here: they are ignored."""
    config = BrokerConfig.for_tests(max_connections="7", log_cleaner_backoff_ms="8")
    before = FakeMetadata()
    for name, key, value in (
        ("", "max.connections", "5"),
        ("1", "max.connections", "many"),
        ("1", "producer.id.expiration.ms", "6"),
        ("2", "log.cleaner.backoff.ms", "9"),
        ("1", "key.of.a.newer.version", "1"),
    ):
        before.write(ConfigRecord(ResourceType.BROKER, name, key, value))
    publisher = DynamicConfigPublisher(config)
    publisher.publish(difference(EMPTY, before.image), before.image)
    dynamic = config.dynamic
    assert (dynamic.max_connections, dynamic.producer_id_expiration_ms) == (5, 6)
    assert dynamic.log_cleaner_backoff_ms == 8
    publisher.publish(difference(before.image, EMPTY), EMPTY)
    assert (dynamic.max_connections, dynamic.producer_id_expiration_ms) == (7, 86_400_000)


@pytest.fixture
def level() -> Iterator[None]:
    yield
    logging.getLogger(NAME).setLevel(logging.NOTSET)


@pytest.mark.usefixtures("level")
async def test_levels_of_loggers(one: OneBroker) -> None:
    async def shown() -> tuple[str, int]:
        (config,) = (await describe_configs(one, LOGGER, str(ME), NAME)).configs
        return config.value, config.config_source

    before = await shown()
    assert await alter(one, LOGGER, str(ME), NAME, "DEBUG") == (0, None)
    assert await shown() == ("DEBUG", 6)
    assert logging.getLogger(NAME).isEnabledFor(logging.DEBUG)
    assert await alter(one, LOGGER, str(ME), NAME, None, DELETE) == (0, None)
    assert await shown() == before


@pytest.mark.parametrize(
    ("key", "value", "operation", "code"),
    [
        (NAME, "LOUD", SET, ErrorCode.INVALID_CONFIG),
        (NAME, "INFO", 2, ErrorCode.INVALID_REQUEST),
        ("no.such", "INFO", SET, ErrorCode.INVALID_CONFIG),
        ("root", None, DELETE, ErrorCode.INVALID_REQUEST),
    ],
)
async def test_which_changes_of_loggers_are_refused(
    one: OneBroker, key: str, value: str | None, operation: int, code: ErrorCode
) -> None:
    assert (await alter(one, LOGGER, str(ME), key, value, operation))[0] == code


async def test_subscriptions_to_metrics_are_described_and_listed(one: OneBroker) -> None:
    assert await alter(one, METRICS, "m", "interval.ms", "5000") == (0, None)
    configs = (await describe_configs(one, METRICS, "m")).configs
    assert [(row.name, row.value, row.config_source) for row in configs] == [
        ("interval.ms", "5000", 7),
        ("metrics", "", DEFAULT),
        ("match", "", DEFAULT),
    ]
    for version in (0, 1):
        listed = await ask(
            one,
            ApiKey.LIST_CONFIG_RESOURCES,
            ListConfigResourcesRequest(resource_types=[METRICS] if version else []),
            version,
        )
        assert [row.resource_name for row in listed.config_resources] == ["m"]
