"""Resets a running cluster by removing whatever tests have added to it.

    metadata ─▶ what was added? ─▶ remove it ─▶ metadata ─▶ nothing ─▶ wait for all brokers

Groups and transactions are stored in internal topics. These are deleted like any other topic, and
brokers recreate them on demand, so no offsets, members or unfinished transactions survive a reset.
"""

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import closing
from itertools import islice
from typing import Any

from klamm.common.errors import CommitUnknownError
from klamm.common.ids import Offset
from klamm.config.dynamic_keys import MIN_INSYNC
from klamm.config.initial_topics import parse_topics
from klamm.config.listeners import parse_address
from klamm.controller_client.client import ControllerClient
from klamm.metadata.backup import read_data
from klamm.metadata.features import METADATA_VERSION, OPTIONAL_MIN_INSYNC_VERSION
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.v1 import admin_pb2, records_pb2
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.local_cluster import applications, faults
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.processes.layout import ClusterLayout, NodeLayout
from klamm_tools.local_cluster.processes.time_limit import time_limit
from klamm_tools.local_cluster.topics import check, create_topic

CHANGES_MAX = 1_000
"""The most items that one request removes. The next request removes the rest."""

POLL_S = 0.002
"""The interval between two requests to a broker that does not have the latest metadata yet."""

_ALL_BROKERS = (ResourceType.BROKER, "")


async def reset(harness: Harness) -> None:
    """Return the cluster to its initial state: all nodes are running, and there are no faults,
    topics, consumer groups, transactional ids, users, ACLs, quotas or changed configs. The
    cluster's initial `topics` are created again, without records. Processes started with
    `application` are killed.

    Close your clients first, because a running client can create its topics and groups again.

    Raises:
        StartError: A node does not start.
    """
    harness.local.network.check_relay()
    lasting = await applications.end_for_reset(harness)
    await faults.heal(harness)
    layout = harness.local.layout
    what = "an empty cluster. A client that is still running can create its topics again"
    async with harness.client() as client, time_limit(TIMEOUT_S, what):
        while True:
            image = await _image(client)
            removals = list(_removals(client, image, _initial_min_insync(layout, image)))
            if not removals:
                break
            await asyncio.gather(*map(_await_removal, removals))
        with closing(
            KafkaClient(layout.bootstrap_servers, TIMEOUT_S, harness.security)
        ) as kafka_client:
            waits = (
                _wait_for(kafka_client, broker, image.provenance.offset)
                for broker in layout.brokers
            )
            await asyncio.gather(*waits)
    harness.groups.clear()
    harness.faults = [fault for fault in harness.faults if fault.outlives_clear]
    harness.local.faults.access_log.clear()
    for topic in parse_topics(harness.initial_topics):
        config = {"cleanup_policy": topic.cleanup_policy} if topic.cleanup_policy else {}
        await create_topic(
            harness, topic.name, partitions=topic.partitions, replicas=topic.replicas, **config
        )
    for application in lasting:
        await application.start()


async def _image(client: ControllerClient) -> MetadataImage:
    """The latest metadata. A backup returns all of it in one response."""
    data = bytearray()
    async for response in client.backup():
        del data[response.position :]  # Another controller starts the backup again.
        data += response.chunk
    return read_data(bytes(data)).image


def _initial_min_insync(layout: ClusterLayout, image: MetadataImage) -> str | None:
    """The cluster-wide `min.insync.replicas` to restore, or None to remove it."""
    if image.features[METADATA_VERSION] >= OPTIONAL_MIN_INSYNC_VERSION:
        return layout.overrides.get(MIN_INSYNC)
    # The directory is from a version that stored this value, and its level does not allow removal.
    return layout.overrides.get(MIN_INSYNC, str(min(2, len(layout.brokers))))


def _removals(
    client: ControllerClient, image: MetadataImage, min_insync: str | None
) -> Iterator[Awaitable[Any]]:
    """The requests that remove what tests have added to the metadata."""
    if topics := [
        admin_pb2.TopicReference(name=name) for name in islice(image.topics.by_name, CHANGES_MAX)
    ]:
        yield client.delete_topics(admin_pb2.DeleteTopicsRequest(topics=topics))
    if resources := list(islice(_config_changes(image, min_insync), CHANGES_MAX)):
        yield client.incremental_alter_configs(
            admin_pb2.IncrementalAlterConfigsRequest(resources=resources)
        )
    if entities := [
        admin_pb2.AlterQuotaEntity(
            parts=[records_pb2.QuotaEntityPart(type=kind, name=name) for kind, name in entity],
            alterations=[admin_pb2.AlterQuota(key=key) for key in limits],
        )
        for entity, limits in islice(image.quotas.items(), CHANGES_MAX)
    ]:
        yield client.alter_client_quotas(admin_pb2.AlterClientQuotasRequest(entities=entities))
    if credentials := [
        records_pb2.UserScramCredentialRecord(user=user, mechanism=mechanism)
        for user, mechanism in islice(image.scram, CHANGES_MAX)
    ]:
        yield client.alter_user_scram_credentials(
            admin_pb2.AlterUserScramCredentialsRequest(credentials=credentials)
        )
    if acls := [admin_pb2.AclFilter(**acl._asdict()) for acl in islice(image.acls, CHANGES_MAX)]:
        yield client.alter_acls(admin_pb2.AlterAclsRequest(deleted=acls))


def _config_changes(
    image: MetadataImage, min_insync: str | None
) -> Iterator[admin_pb2.AlterConfigResource]:
    for (kind, name), config in {_ALL_BROKERS: {}, **image.configs}.items():
        changes = [
            admin_pb2.AlterConfig(key=key, operation=admin_pb2.ALTER_CONFIG_OPERATION_DELETE)
            for key in config
            if key != MIN_INSYNC or min_insync is None
        ]
        if (kind, name) == _ALL_BROKERS and min_insync not in (None, config.get(MIN_INSYNC)):
            changes.append(
                admin_pb2.AlterConfig(
                    key=MIN_INSYNC,
                    operation=admin_pb2.ALTER_CONFIG_OPERATION_SET,
                    value=min_insync,
                )
            )
        if changes and kind is not ResourceType.TOPIC:  # Configs go with their topics.
            yield admin_pb2.AlterConfigResource(
                resource_type=records_pb2.ConfigResourceType.ValueType(kind),
                resource_name=name,
                alterations=changes,
            )


async def _await_removal(call: Awaitable[Any]) -> None:
    """Wait for a response, and check its result for each item."""
    try:
        response = await call
    except CommitUnknownError:
        return  # The next image shows whether a retry is needed.
    check((*getattr(response, "results", ()), *getattr(response, "users", ())))


async def _wait_for(client: KafkaClient, broker: NodeLayout, end: Offset) -> None:
    """Wait until a broker has applied the metadata up to this offset."""
    address = parse_address(broker.address)
    request = ApiVersionsRequest(client_software_name="klamm", client_software_version="1")
    while True:
        response = await client.send(address, request)
        if response.finalized_features_epoch >= end:
            return
        await asyncio.sleep(POLL_S)
