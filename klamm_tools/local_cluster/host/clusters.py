"""Opens clusters in the host process, and closes any that remain when the host exits."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from klamm.common.errors import StartError
from klamm_tools.local_cluster.harness import OPERATION_TIMEOUT_S, TIMEOUT_S, Harness
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.layout import ClusterLayout
from klamm_tools.local_cluster.processes.node_process import python_module_without_fsync


class Clusters:
    """The clusters that are open. This is the root object of the host's server."""

    def __init__(self) -> None:
        self._open: set[Harness] = set()

    @asynccontextmanager
    async def opened(
        self, path: str, *, is_temporary: bool, **options: Any
    ) -> AsyncIterator[Harness]:
        """Open a cluster for a block, in which `start` starts it.

        Args:
            path: The absolute path of the cluster's directory.
            is_temporary: Whether the cluster gets a new directory in `path`, which is deleted
                when the cluster is closed. Its nodes then skip fsync.
            options: The other arguments of `LocalCluster.open`.

        Raises:
            StartError: The directory cannot be used, or an option is invalid.
        """
        directory = Path(path)
        with ExitStack() as cleanup:
            if is_temporary:
                directory = Path(cleanup.enter_context(_new_directory(directory)))
                options["command"] = python_module_without_fsync
            local = LocalCluster.open(directory, **options)
            harness = Harness(local, asyncio.get_running_loop(), local.initial_topics)
            self._open.add(harness)
            cleanup.callback(self._open.remove, harness)
            harness.after_close.push(cleanup.pop_all())
        try:
            yield harness
        finally:
            await harness.close()

    async def close(self) -> None:
        """Close all clusters."""
        await asyncio.gather(*(harness.close() for harness in self._open))


async def start(harness: Harness) -> ClusterLayout:
    """Start all nodes, and wait until they are ready. Returns their names and addresses.

    Raises:
        StartError: A node does not start.
    """
    # Leave time to stop the nodes and report the reason before the test's call times out.
    await harness.local.start(OPERATION_TIMEOUT_S - TIMEOUT_S)
    return harness.local.layout


def _new_directory(parent: Path) -> tempfile.TemporaryDirectory[str]:
    try:
        return tempfile.TemporaryDirectory(prefix="klamm-", dir=parent)
    except OSError as error:
        raise StartError(
            f"Cannot create a directory in {parent}: {error.strerror}. Set TMPDIR to another one."
        ) from error
