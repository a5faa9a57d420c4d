"""A node that runs out of memory ends with a message, and no acknowledged record is lost.

If the kernel kills a process because of this, it sends SIGKILL, as in test_kills.py. With
RLIMIT_AS, the process runs on, and any line of its code can fail.
"""

import resource
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from klamm.common.errors import ErrorCode, KlammError
from klamm.v1 import admin_pb2
from klamm_tools.local_cluster.status import active_controller
from tests.deadline import PROCESSES_S
from tests.process.running import Running

if sys.platform != "linux":
    pytest.skip("needs prlimit", allow_module_level=True)

pytestmark = [pytest.mark.process, pytest.mark.kills]

MORE_BYTES = 512 * 1024
"""Address space in addition to what the process has."""

PARTITIONS = 200
CALL_MS = 5_000


class Creator:
    """Makes the state larger, and knows which topics must exist."""

    def __init__(self, cluster: Running) -> None:
        self.acknowledged: list[str] = []
        self._client = cluster.controller_client()
        self._made = 0

    async def create(self) -> bool:
        """Create a topic. Returns whether it was acknowledged."""
        self._made += 1
        name = f"large-{self._made}"
        topic = admin_pb2.NewTopic(name=name, num_partitions=PARTITIONS, replication_factor=1)
        request = admin_pb2.CreateTopicsRequest(topics=[topic])
        try:
            answer = await self._client.create_topics(request, CALL_MS)
        except KlammError:
            return False
        if ErrorCode(answer.results[0].error_code) != ErrorCode.NONE:
            return False
        self.acknowledged.append(name)
        return True

    async def close(self) -> None:
        await self._client.close()


async def open_creator(cluster: Running) -> Creator:
    return Creator(cluster)  # The client belongs to the event loop in which it was created.


def limit_memory(pid: int) -> None:
    """Allow the process only MORE_BYTES in addition to its present memory."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[0])
    most = pages * resource.getpagesize() + MORE_BYTES
    resource.prlimit(pid, resource.RLIMIT_AS, (most, resource.RLIM_INFINITY))


def test_an_active_controller_without_memory_ends(own_cluster: Running, cleanup: ExitStack) -> None:
    load = own_cluster.do(open_creator(own_cluster))
    cleanup.callback(lambda: own_cluster.do(load.close()))
    own_cluster.wait_for(load.create, "a topic", PROCESSES_S)
    victim = own_cluster.active_controller()
    pid = own_cluster.cluster.node(victim).pid
    assert pid is not None
    told = len(own_cluster.log(victim))
    limit_memory(pid)

    async def ended() -> bool:
        await load.create()
        return not own_cluster.cluster.node(victim).running

    own_cluster.wait_for(ended, f"{victim} to end", PROCESSES_S)
    last_words = own_cluster.log(victim)[told:]
    reasons = (
        "out of memory",
        "Segmentation fault",
        "can't start new thread",
        "MemoryError",
        "std::bad_alloc",  # From gRPC's C++ core.
    )
    assert any(reason in last_words for reason in reasons), last_words
    # The log may have a traceback, because any line of code can run out of memory.
    path = own_cluster.cluster.node(victim).log_file
    path.rename(path.with_suffix(".ended"))

    async def another_leads() -> bool:
        return await load.create() and await active_controller(own_cluster.harness) != victim

    own_cluster.wait_for(another_leads, "the others to go on", PROCESSES_S)
    own_cluster.start_node(victim)
    # From now on, each commit needs the node that ran out of memory, and the data on its disk.
    other = next(controller for controller in own_cluster.controllers if controller != victim)
    own_cluster.kill(other)
    own_cluster.wait_for(load.create, f"a topic with {victim}", PROCESSES_S)
    names = {topic.name for topic in own_cluster.topics()}
    assert names >= set(load.acknowledged)
    own_cluster.start_node(other)
    for broker in own_cluster.brokers:
        own_cluster.kill(broker)  # Closing so many partitions cleanly takes a while.
