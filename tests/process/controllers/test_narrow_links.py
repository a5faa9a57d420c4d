"""On links with 1 Mbit/s, a snapshot takes longer than all timeouts."""

from pathlib import Path

import pytest

from klamm.common.errors import KlammError
from klamm.controller_client.client import ControllerClient
from klamm.v1 import admin_pb2 as admin
from tests.process.namespaces.clients import set_config
from tests.process.namespaces.controllers import IDS, NamespacedControllers, wait_for
from tests.process.namespaces.network import Unavailable, network
from tests.process.running import repeat_until_known

pytestmark = [pytest.mark.process, pytest.mark.system]

BITS_PER_SECOND = 1_000_000
FETCH_TIMEOUT_MS = 3_000
TOPICS = 3_000
TOPICS_A_CALL = 500
NAME = "long-" * 45 + "{:06}"
"""Long names of topics make the snapshot large: 3,000 of them have 900 KB, which take seven
seconds."""

KEYS = {
    "controller.quorum.fetch.timeout.ms": str(FETCH_TIMEOUT_MS),
    "metadata.log.segment.bytes": "65536",
    "metadata.log.max.record.bytes.between.snapshots": "200000",
    "metadata.max.retention.bytes": "100000",
}
INSTALLED = "snapshot installed"
TRIMMED = "the metadata log now starts at a later snapshot"
TRIES = 3
DEADLINE_S = 90.0
MS_A_CALL = 30_000
WRITES_MIN = 3


async def test_a_snapshot_on_a_slow_link_causes_no_election(tmp_path: Path) -> None:
    """Writes are acknowledged during the download."""
    try:
        with network(IDS) as net:
            net.narrow(IDS[0], BITS_PER_SECOND)
            net.widen(IDS[0])
            controllers = NamespacedControllers(tmp_path / "run", net, keys=KEYS)
            client = ControllerClient(list(controllers.addresses.values()))
            try:
                await check_download(controllers, client)
            finally:
                await client.close()
                await controllers.close()
            assert not controllers.tracebacks()
    except Unavailable as why:
        pytest.skip(str(why))


class Writer:
    """Sets a config of one topic, or of so many that a snapshot is due soon."""

    def __init__(self, client: ControllerClient) -> None:
        self._client = client
        self._value = 1_000_000

    async def write(self, topics: int = 1) -> None:
        """Change a config of this many topics.

        Raises:
            KlammError: For example, there was no leader.
        """
        self._value += 1
        request = admin.IncrementalAlterConfigsRequest()
        for topic in range(topics):
            request.MergeFrom(set_config(NAME.format(topic), str(self._value)))
        answer = await repeat_until_known(
            lambda: self._client.incremental_alter_configs(request, MS_A_CALL)
        )
        assert all(result.error_code == 0 for result in answer.results)


async def check_download(controllers: NamespacedControllers, client: ControllerClient) -> None:
    """A follower that was down downloads a snapshot over a slow link. Returns what went wrong;
    nothing if it succeeded."""
    await controllers.start(*IDS)
    await controllers.wait_leader(DEADLINE_S)
    await create_topics(controllers, client)
    told = [await download(controllers, client)]
    while told[-1] and len(told) < TRIES:
        # If the machine was blocked for a timeout, this may happen once, but not again.
        told.append(await download(controllers, client))
    assert not told[-1], told


async def download(controllers: NamespacedControllers, client: ControllerClient) -> str:
    """A follower that was away gets a snapshot on narrow links; what went wrong, or nothing."""
    leader = await controllers.wait_leader(DEADLINE_S)
    writer = Writer(client)
    late, *others = sorted(IDS, key=lambda node_id: node_id == leader)
    installed = controllers.log(late).count(INSTALLED)
    trims = {other: controllers.log(other).count(TRIMMED) for other in others}
    await controllers.stop(late)

    async def trimmed() -> bool | None:
        try:
            await writer.write(TOPICS_A_CALL)
        except KlammError:
            return None
        return all(controllers.log(other).count(TRIMMED) > trims[other] for other in others) or None

    await wait_for(trimmed, "the others' logs to begin later", DEADLINE_S)
    before = (await client.describe_quorum()).quorum
    for node_id in IDS:
        controllers.network.narrow(node_id, BITS_PER_SECOND)
    await controllers.start(late)
    writes = 0

    async def written_until_installed() -> bool | None:
        nonlocal writes
        try:
            await writer.write()
        except KlammError:
            return None
        writes += 1
        return controllers.log(late).count(INSTALLED) > installed or None

    await wait_for(written_until_installed, "a snapshot to be installed", DEADLINE_S)
    for node_id in IDS:
        controllers.network.widen(node_id)
    after = (await client.describe_quorum()).quorum
    if (after.leader_epoch, after.leader_id) != (before.leader_epoch, before.leader_id):
        return f"an election: {before.leader_epoch} became {after.leader_epoch}"
    return "" if writes > WRITES_MIN else f"only {writes} writes"


async def create_topics(controllers: NamespacedControllers, client: ControllerClient) -> None:
    """Create the topics, with a broker that runs only for this."""
    await controllers.broker.start()
    try:
        for start in range(0, TOPICS, TOPICS_A_CALL):
            topics = [
                admin.NewTopic(name=NAME.format(number), num_partitions=1, replication_factor=1)
                for number in range(start, start + TOPICS_A_CALL)
            ]
            request = admin.CreateTopicsRequest(topics=topics)

            async def created(request: admin.CreateTopicsRequest = request) -> bool | None:
                try:
                    answer = await client.create_topics(request, MS_A_CALL)
                except KlammError:
                    return None
                return all(result.error_code == 0 for result in answer.results) or None

            await wait_for(created, "topics to be created", DEADLINE_S)
    finally:
        await controllers.broker.kill()
