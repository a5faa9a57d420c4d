"""Generates docs/reference/testing.md from the docstrings of `Cluster`'s methods."""

import inspect
from collections.abc import Callable

from docgen import docstrings
from klamm_tools.testing.application import Application
from klamm_tools.testing.cluster import Cluster
from klamm_tools.testing.faults import RequestFault

_HEAD = """\
# The `kafka` fixture

Everything that the `kafka` pytest fixture can do, and `klamm_tools.testing.Cluster` without pytest.
[Test your application with pytest](../how-to/test-with-pytest.md) has examples. `async_kafka` and
`AsyncCluster` have the same methods for coroutines. `kafka_module` and `kafka_session` are
the same as `kafka`, but their topics outlive a test.

Nodes are named `controller-1`, `controller-2`, …, `broker-1`, `broker-2`, …

Every method has a timeout, and can raise the following errors. Klamm's own error classes are in
`klamm.common.errors`.

- `CommandError`: No node has that name.
- `UnreachableError`: The controllers or the brokers are not responding.
- `TimeoutError`: A node did not complete the operation in time.
- `TypeError`: An argument has the wrong type. The message names it.

This page is generated from `klamm_tools/testing` and `klamm_tools/local_cluster` by `make docs`.
"""

_CLASSES = {"": Cluster, "fault": RequestFault, "application": Application}

SECTIONS = {
    "Node faults": (
        *("kill", "stop", "start_node", "restart", "pause", "resume"),
        *("killed", "stopped", "paused"),
    ),
    "Request faults": (
        *("fault", "fault.fault", "fault.hits", "fault.wait", "fault.release", "fault.end"),
        *("refuse", "slow"),
    ),
    "Consumer group faults": ("rebalance", "expel"),
    "Run the application as a process": (
        *("application", "application.kill", "application.stop", "application.start"),
        *("application.is_running", "application.output", "application.close"),
    ),
    "Network faults": ("cut",),
    "Clear all faults": ("heal", "reset"),
    "Topics and records": ("create_topic", "delete_topics", "topics", "produce", "records"),
    "Groups": ("configure_group", "group", "share_group"),
    "Advance time": ("advance",),
    "Leaders": ("leader", "active_controller", "coordinator"),
    "Wait": ("until", "wait_for_group", "in_sync"),
    "Addresses": (
        *("bootstrap_servers", "client_settings", "controller_addresses"),
        *("brokers", "controllers", "nodes"),
    ),
    "Inspect what happened": ("timeline", "state", "log"),
    "Without pytest": ("start", "close", "attach"),
}


def reference_markdown() -> str:
    """The page as Markdown."""
    parts = [_HEAD]
    for title, names in SECTIONS.items():
        parts.append(f"## {title}\n")
        for name in names:
            of, _, member = name.rpartition(".")
            parts.append(_described(name, getattr(_CLASSES[of], member)))
    parts.append(_described("Cluster", Cluster.__init__))
    return "\n".join(parts)


def _described(name: str, member: Callable[..., object] | property) -> str:
    call = name if isinstance(member, property) else f"{name}{docstrings.parameters(member)}"
    if not isinstance(member, property) and inspect.isasyncgenfunction(inspect.unwrap(member)):
        call = f"with {call}:"
    return f"### `{call}`\n\n{docstrings.markdown(member)}"
