"""Watches go on through failovers: the public Python client, and the example in Go."""

import asyncio
import shutil
import subprocess
import sys
from collections import deque
from pathlib import Path
from typing import Any

import grpc
import pytest

from klamm.client import UnreachableError, connect
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from tests.deadline import PROCESSES_S, until
from tests.process.running import SECURE, running
from tests.process.toolchains import EXAMPLES, fetched, run

pytestmark = pytest.mark.process


@pytest.mark.smoke
@pytest.mark.kills
async def test_a_watch_goes_through_a_failover_and_ends_without_a_majority(tmp_path: Path) -> None:
    with running(tmp_path / "dir", brokers=1) as cluster:
        names = {cluster.node_id(name): name for name in cluster.controllers}
        config = cluster.directory / "client.properties" if SECURE else None
        cluster.create_topic("a", partitions=2, replicas=1)
        seen: list[str] = []
        async with connect(",".join(map(cluster.address, names.values())), config) as client:
            async for response in client.watch_partitions(["a", "b"], timeout_ms=600_000):
                seen += [
                    f"{pb.PartitionEventType.Name(event.type).split('_')[-1]} "
                    f"{event.topic}-{event.partition.partition}"
                    for event in response.events
                    if event.type != pb.PARTITION_EVENT_TYPE_CHANGED  # A slow broker is fenced.
                ]
                if response.synced and len(names) == 3:
                    victim = names.pop(response.header.responder_id)
                    cluster.kill(victim)
                    cluster.wait_active_controller(other_than=victim)
                    cluster.create_topic("other", replicas=1)
                    cluster.create_topic("b", partitions=1, replicas=1)
                    cluster.delete_topics("a")
                if "DELETED a-1" in seen:
                    break
            assert seen == [
                "PRESENT a-0",
                "PRESENT a-1",
                "CREATED b-0",
                "DELETED a-0",
                "DELETED a-1",
            ]

            last, other = names.values()
            with cluster.channel(last) as channel:
                stub = MetadataServiceStub(channel)
                of_log = pb.WatchRequest(from_offset=0)
                calls: list[Any] = [
                    stub.WatchPartitions(pb.WatchPartitionsRequest(), timeout=PROCESSES_S),
                    stub.Watch(of_log, timeout=PROCESSES_S),
                ]
                cluster.kill(other)
                following = asyncio.ensure_future(anext(client.watch_partitions(timeout_ms=1)))
                for call in calls:
                    with pytest.raises(grpc.RpcError, match="no leader confirmed") as caught:
                        await asyncio.to_thread(deque, call, 0)
                    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
                with pytest.raises(UnreachableError, match="no controller has sent metadata"):
                    await following


@pytest.mark.long
def test_the_example_in_go_goes_through_failovers(tmp_path: Path) -> None:
    project = fetched("watch-in-go", "go mod download", tmp_path)
    buf = shutil.which("buf", path=Path(sys.executable).parent) or "buf"
    for command in ([buf, "generate", str(EXAMPLES.parent / "proto")], ["go", "build"]):
        done = run(project, command)
        assert done.returncode == 0, done.stdout + done.stderr
    printed = tmp_path / "printed.txt"

    def topics() -> list[str]:
        lines = printed.read_text().splitlines()
        return [line.split()[0] for line in lines if not line.endswith("CHANGED")]

    with running(tmp_path / "dir", brokers=1, secure=False) as cluster, printed.open("w") as file:
        cluster.create_topic("a", partitions=1, replicas=1)
        addresses = map(cluster.address, cluster.controllers)
        example = subprocess.Popen([project / "leaders", *addresses], stdout=file)
        try:
            until(topics, "the present state")
            faults = (cluster.killed, cluster.paused, cluster.killed)
            for name, fault, controller in zip("bcd", faults, cluster.controllers, strict=True):
                with fault(controller):
                    cluster.wait_active_controller(other_than=controller)
                    cluster.create_topic(name, partitions=1, replicas=1)
                    until(lambda: name in topics(), f"the event of {name}")  # noqa: B023
        finally:
            example.kill()
            example.wait()
    assert topics() == ["a", "b", "c", "d"]
