"""Protects a cluster that several tests share, so that one failure does not cause others.

A test that takes a node down, and fails before it has restarted the node, would leave a broken
cluster to all later tests. A cluster of its own costs such a test only about a second.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NoReturn

import pytest

from klamm.faults.fault import BROKER_KILLED, Fault
from klamm_tools.local_cluster.processes.fault_service import InjectedFault
from tests.process.running import Running

ADVICE = (
    "Other tests share this cluster. Use the fixture `own_cluster` instead, or `running` from "
    "tests/process/running.py if you need other settings."
)

_shared_clusters: set[Running] = set()


def is_shared(cluster: Running) -> bool:
    """Whether the cluster is inside a `shared` block."""
    return cluster in _shared_clusters


@contextmanager
def shared(cluster: Running) -> Iterator[Running]:
    """During the block, refuse to kill, stop, pause, restart, cut off, add or remove nodes.

    The methods of `Running`, its harness and its `LocalCluster` all end in the few that are
    replaced here.
    """
    local = cluster.cluster
    add_fault = local.faults.add

    async def add_harmless_fault(fault: Fault, *, outlives_clear: bool = False) -> InjectedFault:
        if fault.then == BROKER_KILLED:
            _refuse("inject a fault that kills a broker")
        return await add_fault(fault, outlives_clear=outlives_clear)

    with pytest.MonkeyPatch.context() as patch:
        for node in local.nodes.values():
            for action in ("kill", "stop", "pause"):
                patch.setattr(node, action, partial(_refuse, f"{action} {node.name}"))
        patch.setattr(local, "add_controller", partial(_refuse, "add a controller"))
        patch.setattr(local.network, "cut", partial(_refuse, "cut off a node"))
        patch.setattr(local.faults, "add", add_harmless_fault)
        _shared_clusters.add(cluster)
        try:
            yield cluster
        finally:
            _shared_clusters.remove(cluster)


@contextmanager
def checking_nodes(cluster: Running) -> Iterator[None]:
    """Check the nodes after one test, and restart those that have ended, for the next test.

    Raises:
        AssertionError: During the block, a node crashed, was killed by its process id, or logged a
            traceback.
    """
    running_before = _running_nodes(cluster)
    yield
    lost = sorted(running_before - _running_nodes(cluster))
    problems = [
        f"{name} ended during this test. If that was intended, use `own_cluster`." for name in lost
    ]
    for name in lost:  # Start all before waiting, because they may need each other to get ready.
        cluster.do(cluster.cluster.node(name).start())
    for name in lost:
        cluster.start_node(name)
    problems += cluster.new_tracebacks()
    assert not problems, "\n".join(problems)


def _running_nodes(cluster: Running) -> set[str]:
    return {name for name, state in cluster.nodes.items() if state == "running"}


def _refuse(action: str, *_arguments: object, **_keywords: object) -> NoReturn:
    raise AssertionError(f"Cannot {action}. {ADVICE}")
