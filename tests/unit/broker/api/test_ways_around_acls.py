"""Requests and certificates that are made to get around a check."""

import asyncio
import ssl
from pathlib import Path

import pytest

from klamm.common.errors import ErrorCode
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.metadata.records import AccessControlEntryRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.metadata import MetadataRequest
from klamm.protocol.schema import ZERO_UUID
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, RawClient, write_topic
from tests.unit.broker.api.worlds import batch

AUTHORIZER = {
    "authorizer_class_name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow_everyone_if_no_acl_found": "true",
}


@pytest.mark.parametrize("version", [8, 13])
@pytest.mark.parametrize("has_two_topics", [False, True])
async def test_a_second_batch_for_a_partition_does_not_skip_the_check_of_transactions(
    tmp_path: Path, version: int, has_two_topics: bool
) -> None:
    async with OneBroker(tmp_path).serving() as broker:
        write_topic(broker, "orders")
        topic = {"name": "orders", "topic_id": broker.metadata.image.topics.by_name["orders"]}
        forged = batch(b"x", producer_id=0, producer_epoch=0, base_sequence=0, transactional=True)
        rows = [{"index": 0, "records": records} for records in (batch(b"plain"), forged)]
        of_topics = [[row] for row in rows] if has_two_topics else [rows]
        topics = [{**topic, "partition_data": of_topic} for of_topic in of_topics]
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        request = message(ApiKey.PRODUCE, {"acks": 1, "topic_data": topics})
        response = await client.ask(ApiKey.PRODUCE, version, request)
        codes = [row.error_code for of in response.responses for row in of.partition_responses]
        assert codes == [ErrorCode.INVALID_REQUEST] * 2
        partition = broker.replicas.partition("orders", 0)
        assert partition is not None
        assert partition.high_watermark == 0


async def test_two_topics_without_ids_are_no_repetition(tmp_path: Path) -> None:
    """A producer may send the zero id for each topic that its metadata lacks. It needs an error
    after which it tries again, and its other batches have to be appended."""
    async with OneBroker(tmp_path).serving() as broker:
        write_topic(broker, "orders")
        ids = (ZERO_UUID, ZERO_UUID, broker.metadata.image.topics.by_name["orders"])
        rows = [{"index": 0, "records": batch(b"x")}]
        topics = [{"topic_id": topic_id, "partition_data": rows} for topic_id in ids]
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        request = message(ApiKey.PRODUCE, {"acks": 1, "topic_data": topics})
        response = await client.ask(ApiKey.PRODUCE, 13, request)
        codes = [row.error_code for of in response.responses for row in of.partition_responses]
        assert codes == [ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.NONE]


async def test_share_fetch_does_not_tell_the_name_of_a_hidden_topic(tmp_path: Path) -> None:
    async with OneBroker(tmp_path, **AUTHORIZER).serving() as broker:
        write_topic(broker, "mergers")
        only_alice = AccessControlEntry(
            resource_type=AclResourceType.TOPIC,
            resource_name="mergers",
            pattern_type=PatternType.LITERAL,
            principal="User:alice",
            host="*",
            operation=AclOperation.READ,
            permission=Permission.ALLOW,
        )
        broker.metadata.write(AccessControlEntryRecord(only_alice))
        topic = {"topic_id": broker.metadata.image.topics.by_name["mergers"], "partitions": [{}]}
        fields = {"group_id": "g", "member_id": "m", "max_records": 1, "topics": [topic]}
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        response = await client.ask(ApiKey.SHARE_FETCH, 1, message(ApiKey.SHARE_FETCH, fields))
        assert (
            response.responses[0].partitions[0].error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        )
        assert "mergers" not in repr(response)


@pytest.mark.parametrize(
    ("subject", "is_served"),
    [("CN=alice,OU=kafka", True), ("CN=printer,OU=office", False), ("CN=broker", True)],
)
async def test_a_broker_refuses_a_certificate_that_no_rule_matches(
    tmp_path: Path, subject: str, is_served: bool
) -> None:
    authority = Authority.new("tests")
    (tmp_path / "authority.pem").write_bytes(authority.pem.certificate)
    for name, of_file in (("broker", "CN=broker"), ("client", subject)):
        issued = authority.issue(of_file, ("127.0.0.1",))
        (tmp_path / f"{name}.pem").write_bytes(issued.key + issued.certificate)
    (tmp_path / "data").mkdir()
    made = OneBroker(
        tmp_path / "data",
        listeners="SSL://127.0.0.1:0",
        ssl_keystore_location=str(tmp_path / "broker.pem"),
        ssl_truststore_location=str(tmp_path / "authority.pem"),
        ssl_client_auth="required",
        ssl_principal_mapping_rules="RULE:^CN=([a-z]+),OU=kafka$/$1/",
        super_users="User:CN=broker",
    )
    context = ssl.create_default_context(cafile=tmp_path / "authority.pem")
    context.load_cert_chain(tmp_path / "client.pem")
    async with made.serving() as broker:
        port = broker.listeners.ports["SSL"]
        client = RawClient(*await asyncio.open_connection("127.0.0.1", port, ssl=context))
        client.writer.write(client.frame(ApiKey.METADATA, 9, MetadataRequest(topics=[])))
        if is_served:
            assert await client.receive()
        else:
            assert await client.is_closed()
        client.writer.transport.abort()
