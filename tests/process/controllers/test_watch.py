"""The public Python client's watch, and the examples in Go, go on through failovers."""

import asyncio
import shutil
import subprocess
import sys
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

from klamm.client import UnreachableError, connect
from klamm.v1 import admin_pb2
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from tests.child_process import child_process
from tests.deadline import PROCESSES_S, until
from tests.process.running import SECURE, Running, running
from tests.process.toolchains import EXAMPLES, fetched, run

pytestmark = pytest.mark.process

DAY_MS = 86_400_000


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
def test_the_examples_in_go_go_through_failovers(tmp_path: Path) -> None:
    project = fetched("watch-in-go", "go mod download", tmp_path)
    buf = shutil.which("buf", path=Path(sys.executable).parent) or "buf"
    generate = [buf, "generate", str(EXAMPLES.parent / "proto")]
    for command in (generate, ["go", "build", "-o", "bin/", ".", "./retention"]):
        done = run(project, command)
        assert done.returncode == 0, done.stdout + done.stderr
    with running(tmp_path / "dir", brokers=1, secure=False) as cluster:
        cluster.create_topic("a", partitions=1, replicas=1)
        watch_through_failovers(cluster, project / "bin/leaders", tmp_path / "printed.txt")
        change_through_failovers(cluster, project / "bin/retention", tmp_path / "logged.txt")


def watch_through_failovers(cluster: Running, program: Path, printed: Path) -> None:
    def topics() -> list[str]:
        lines = printed.read_text().splitlines()
        return [line.split()[0] for line in lines if not line.endswith("CHANGED")]

    command = [str(program), *map(cluster.address, cluster.controllers)]
    with printed.open("w") as file, child_process(command, stdout=file):
        until(topics, "the present state")
        faults = (cluster.killed, cluster.paused, cluster.killed)
        for name, fault, controller in zip("bcd", faults, cluster.controllers, strict=True):
            with fault(controller):
                cluster.wait_active_controller(other_than=controller)
                cluster.create_topic(name, partitions=1, replicas=1)
                until(lambda: name in topics(), f"the event of {name}")  # noqa: B023
    assert topics() == ["a", "b", "c", "d"]


def change_through_failovers(cluster: Running, program: Path, logged: Path) -> None:
    """The program keeps its active controller, so each fault meets its next change."""
    command = [str(program), *map(cluster.address, cluster.controllers)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        logged.open("w") as errors,
        logged.open() as log,
        child_process(command, stderr=errors, **pipes) as example,
    ):

        def retain(least_days: int, expected_days: int) -> str:
            """Returns what the program has logged meanwhile."""
            assert example.stdin is not None
            assert example.stdout is not None
            print("a", least_days * DAY_MS, file=example.stdin, flush=True)
            expected = f"a retention.ms {expected_days * DAY_MS}\n"
            assert example.stdout.readline() == expected, log.read()
            return log.read()

        retain(10, 10)
        former = cluster.active_controller()
        successor = next(name for name in cluster.controllers if name != former)
        transfer = admin_pb2.TransferLeadershipRequest(voter_id=cluster.node_id(successor))

        def is_transferred() -> bool:
            with suppress(grpc.RpcError), cluster.channel(cluster.active_controller()) as channel:
                AdminServiceStub(channel).TransferLeadership(transfer, timeout=PROCESSES_S)
                return True
            return False  # The successor is still catching up after its restart.

        until(is_transferred, f"{successor} to lead")
        assert "not applied: rpc error: code = FailedPrecondition" in retain(20, 20)
        for days, fault in ((30, cluster.paused), (40, cluster.killed)):
            with fault(cluster.active_controller()):
                assert "outcome unknown" in retain(days, days)
        retain(1, 40)
        example.communicate("missing 1\n", timeout=PROCESSES_S)
        assert example.returncode == 1
        assert "missing: nothing was changed: there is no such topic" in log.read()
