"""Whatever a controller accepts, controllers and brokers can use."""

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import grpc
import pytest

from broker.groups.configs import limits_of
from broker.quotas.clients import ClientQuotas
from broker.quotas.connections import ConnectionQuotas
from broker.shares.configs import share_configs
from controller.quorum.quorum import Quorum
from controller.server import validation
from klamm.config.topic import TopicConfig
from klamm.config.topic_keys import TOPIC_KEYS
from klamm.metadata import quotas, records, snapshot
from klamm.metadata.access import ScramCredential, ScramUser
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.protocol import codec
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.produce import ProduceResponse
from klamm.security import scram
from klamm.v1 import quorum_pb2
from tests.fuzz import stored_values, whole_controller
from tests.fuzz.controller_requests import cluster
from tests.fuzz.odd_values import SPELLINGS
from tests.fuzz.stored_values import GROUP, ROUNDS, TOPIC, request, send, stored_in_round
from tests.fuzz.whole_controller import CLUSTER_ID, NODE_ID, WholeController
from tests.unit.broker.api.asking import ask, describe_configs, message
from tests.unit.broker.api.one_broker import ME, OneBroker, write_topic

pytestmark = pytest.mark.slow

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
ANY = 1
READS: dict[ApiKey, dict[str, Any]] = {
    ApiKey.METADATA: {"topics": [{"name": TOPIC}]},
    ApiKey.DESCRIBE_CLUSTER: {},
    ApiKey.DESCRIBE_ACLS: {
        "resource_type_filter": ANY,
        "pattern_type_filter": ANY,
        "operation": ANY,
        "permission_type": ANY,
    },
    ApiKey.DESCRIBE_CLIENT_QUOTAS: {},
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: {},
    ApiKey.LIST_CONFIG_RESOURCES: {},
}

COPIED_RECORDS = (
    records.AccessControlEntryRecord,
    records.ClientQuotaRecord,
    records.ConfigRecord,
    records.UserScramCredentialRecord,
)


def test_every_call_with_strings_has_an_example_that_is_accepted() -> None:
    assert not stored_values.calls_without_example()
    examples = stored_values.examples()
    accepted = stored_values.store_and_use(examples).accepted
    assert [change.field for change in accepted] == [change.field for change in examples]


@pytest.mark.parametrize("index", ROUNDS)
def test_odd_values_are_rejected_or_usable(index: int, tmp_path: Path) -> None:
    image = stored_in_round(index).image
    own = image.config(ResourceType.TOPIC, TOPIC)
    effective = TopicConfig.effective(own)
    for name, text in own.items():
        key = TOPIC_KEYS[name]
        assert key.parse(effective.text_of(name) or "") == key.parse(text), "it was ignored"
    for user, credential in image.scram.items():
        try_to_log_in(user, credential)
    asyncio.run(use_on_a_broker(image, tmp_path))


def try_to_log_in(user: ScramUser, credential: ScramCredential) -> None:
    """The login fails, because nobody knows the password, but only with a ScramError."""
    name, mechanism = user
    client = scram.ClientSession(mechanism, name, "password", "client")
    server = scram.ServerSession(mechanism, "server")
    with pytest.raises(scram.ScramError):  # noqa: PT012 - any step may be the one that fails
        assert server.user(client.first()) == name
        server.verify(client.prove(server.challenge(client.first(), credential)))


def broker_with_acls(directory: Path) -> OneBroker:
    return OneBroker(directory, authorizer_class_name=AUTHORIZER, super_users="User:ANONYMOUS")


async def use_on_a_broker(image: MetadataImage, directory: Path) -> None:
    one = broker_with_acls(directory)
    client_quotas = ClientQuotas()
    connection_quotas = ConnectionQuotas()
    one.metadata.publishers += (client_quotas, connection_quotas)
    async with one.serving():
        write_topic(one, TOPIC)
        for record in snapshot.records(image):
            if isinstance(record, COPIED_RECORDS):
                one.metadata.write(record)
            elif isinstance(record, records.RegisterBrokerRecord) and record.broker_id != ME:
                epoch = record.broker_epoch
                assert epoch is not None
                unfence = records.BrokerRegistrationChangeRecord(
                    broker_id=record.broker_id, broker_epoch=epoch, fenced=False
                )
                one.metadata.write(record, unfence)
        await read_everything(one)
    dynamic = (image.config(ResourceType.BROKER, name) for name in ("", str(ME)))
    assert one.config.dynamic.update(*dynamic) == [], "a value was ignored"
    limits_of(image.config(ResourceType.GROUP, GROUP), one.config)
    share_configs(image.config(ResourceType.GROUP, GROUP), one.config).reset_timestamp(now_ms=0)
    connection_quotas.ip_throttle_ms("127.0.0.1", now_ms=0)
    for quota in sorted(quotas.CLIENT_QUOTAS):
        wait_ms = client_quotas.record(quota, quotas.Client("alice", "app"), 100e6, now_ms=0)
        response = ProduceResponse(throttle_time_ms=wait_ms)
        codec.encode_response(ApiKey.PRODUCE, ApiKey.PRODUCE.max_version, response)


async def read_everything(one: OneBroker) -> None:
    """Read the metadata in the oldest and the newest version of each API."""
    for key, fields in READS.items():
        for version in (key.versions[0], key.max_version):
            response = await ask(one, key, message(key, fields), version)
            assert not getattr(response, "error_code", 0), key
    for kind, name in one.metadata.image.configs:
        for version in (ApiKey.DESCRIBE_CONFIGS.versions[0], ApiKey.DESCRIBE_CONFIGS.max_version):
            await describe_configs(one, kind, name, version=version)


async def test_configs_that_are_too_long_for_kafka_can_still_be_described(tmp_path: Path) -> None:
    """The limit was once in characters."""
    emoji = "😀" * 32_767
    padded = SPELLINGS["long padding"]("5")
    async with broker_with_acls(tmp_path).serving() as one:
        write_topic(one, TOPIC)
        one.metadata.write(
            ConfigRecord(ResourceType.TOPIC, TOPIC, "retention.ms", padded),
            ConfigRecord(ResourceType.GROUP, GROUP, "errors.deadletterqueue.topic.name", emoji),
            ConfigRecord(ResourceType.BROKER, "", emoji, emoji),
        )
        await read_everything(one)
        described = await describe_configs(one, ResourceType.TOPIC, TOPIC, "retention.ms")
    assert [config.value for config in described.configs] == ["5"]


def test_a_controller_restarts_with_a_huge_stored_endpoint_and_can_replace_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The security protocol once had no limit."""
    files = cluster().files.clone()
    monkeypatch.setattr(Quorum, "check_endpoint", AsyncMock())

    async def update(controller: WholeController, protocol: str) -> None:
        endpoint = {"name": "C", "host": "127.0.0.1", "port": 9093, "security_protocol": protocol}
        voter = {"voter_id": NODE_ID, "endpoint": endpoint}
        call = await send(controller, request("ChangeVoters", update=voter))
        assert call.code is grpc.StatusCode.OK
        await send(controller, request("DeleteTopics", topics=[{"name": TOPIC}]))
        await controller.write_snapshot()

    with monkeypatch.context() as without_limit:
        without_limit.setattr(validation, "ENDPOINT_CHARACTERS_MAX", 2_000_000, raising=False)
        whole_controller.run(files, lambda controller: update(controller, "x" * 1_500_000))
    whole_controller.run(files.clone(), lambda controller: update(controller, "SSL"))


def test_a_voter_can_be_named_for_removal_with_its_huge_stored_endpoint() -> None:
    voter = {"voter_id": NODE_ID, "endpoint": {"security_protocol": "x" * 1_500_000}}
    assert not validation.change_voters(request("ChangeVoters", remove=voter))


def test_a_controller_cannot_report_a_huge_endpoint_for_itself() -> None:
    async def errors(controller: WholeController) -> list[int]:
        found = list[int]()
        for protocol in ("SSL", "x" * 256):
            endpoint = {"host": "127.0.0.1", "port": 9093, "security_protocol": protocol}
            caller = {"cluster_id": CLUSTER_ID, "node_id": 101, "receiver_id": NODE_ID}
            fetch = request("Fetch", caller=caller | {"endpoint": endpoint}, max_bytes=100)
            (response,) = (await send(controller, fetch)).responses
            found.append(quorum_pb2.FetchResponse.FromString(response).error)
        return found

    usual, huge = whole_controller.run(cluster().files.clone(), errors)
    assert usual != quorum_pb2.QUORUM_ERROR_INVALID_REQUEST
    assert huge == quorum_pb2.QUORUM_ERROR_INVALID_REQUEST


@pytest.mark.parametrize(
    ("kind", "key", "value"),
    [
        (ResourceType.CLIENT_METRICS, "match", "client_id=" + "a" * 3_000),
        (ResourceType.BROKER, "max.connections.per.ip.overrides", "::1:5," * 5_000),
    ],
    ids=["patterns", "addresses"],
)
def test_values_that_are_slow_to_check_share_a_limit(
    kind: ResourceType, key: str, value: str
) -> None:
    resource = {
        "resource_type": kind,
        "alterations": [{"key": key, "operation": 1, "value": value}],
    }
    for count, fields in ((2, []), (3, ["resources"])):
        asked = request("IncrementalAlterConfigs", resources=[resource] * count)
        assert list(validation.incremental_alter_configs(asked)) == fields
