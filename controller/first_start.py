"""Decides whether a controller may start with an empty directory, and who the first voters are.

An empty directory can mean either a new node or a wiped disk. Running `kafka-storage format`
declares that the node is new. For an unformatted directory, the configuration decides:

- A sole voter refuses to start, because it could create a second cluster, unless
  `klamm.quorum.begin.alone` is set.
- One of several voters starts, but does not vote until it has recovered its log (see
  `controller/raft/log_recovery.py`).
- A non-voter starts as an observer.

`kafka-storage format` can also set the initial voters of a dynamic quorum (KIP-853). They override
the configured voters, and apply until the log contains a Voters record:

    --standalone               The node creates a cluster as its only voter. If a bootstrap server
                               already has this cluster's metadata, it starts as an observer
                               instead.
    --no-initial-controllers   The node starts as an observer.
    --initial-controllers      The node starts as one of several voters, as described above.

Startup scripts often format any empty directory, so even a formatted disk may have replaced a wiped
one.
"""

import asyncio
from dataclasses import replace
from pathlib import Path

from controller.quorum.disk.startup_recovery import METADATA_LOG, mark_new_disk
from controller.quorum.wire import probe
from klamm.common.errors import StartError
from klamm.config.controller import ControllerConfig
from klamm.directory import QUORUM_BOUNDS, DataDirectory, is_formatted, is_new
from klamm.rpc.transport import Transport
from klamm.storage.files import Files
from klamm.telemetry.logs import logger

_log = logger(__name__)

PROBE_TIMEOUT_MS = 2_000
"""How long a standalone controller waits for the bootstrap servers, before its first start."""


def check_unformatted_directory(config: ControllerConfig, path: Path, files: Files) -> None:
    """Check a data directory that has not been formatted yet.

    If this node is the only voter, an empty directory is rejected unless a new cluster was
    requested. If there are other voters, an empty directory is marked as a new disk.

    Raises:
        StartError: The directory cannot be written, or it is empty and starting from it could
            create a second cluster.
    """
    voters = [voter.voter_id for voter in config.controller_quorum_voters]
    if voters == [config.node_id]:
        _refuse_second_cluster(config, path)
        return
    try:
        if config.node_id in voters and is_new(files, path):
            mark_new_disk(files, path)
    except OSError as error:
        raise _not_writable_error(path, error) from error


async def use_initial_controllers(
    config: ControllerConfig, directory: DataDirectory, files: Files
) -> ControllerConfig:
    """Return the configuration with the directory's initial voters, if it was formatted with any.

    On the first start, this may also mark the disk as new, or turn a standalone node into an
    observer.

    Raises:
        StartError: The directory cannot be written.
    """
    voters = directory.initial_controllers
    path = directory.path
    if voters is None:
        return config
    try:
        is_first_start = {QUORUM_BOUNDS, METADATA_LOG}.isdisjoint(files.list(path))
        if is_first_start and len(voters) > 1:
            mark_new_disk(files, path)
    except OSError as error:
        raise _not_writable_error(path, error) from error
    if is_first_start and len(voters) == 1 and await _does_cluster_exist(config):
        _log.warning(
            "formatted to start a new cluster, but the cluster already exists: starting as an "
            "observer"
        )
        directory.clear_initial_controllers()
        voters = ()
    # Use the current advertised address, since the node may have moved after it was formatted. If
    # it listens on all interfaces, though, the address that the other voters were given is more
    # reliable than its host name.
    if len(voters) == 1 or config.listener.host == config.advertised.host:
        host = config.advertised.host
        port = config.advertised.port
        voters = tuple(
            replace(voter, host=host, port=port) if voter.voter_id == config.node_id else voter
            for voter in voters
        )
    return replace(config, controller_quorum_voters=voters)


async def _does_cluster_exist(config: ControllerConfig) -> bool:
    """Whether another bootstrap server responds and already has this cluster's metadata."""
    connect = Transport(config.tls).open_channel
    probes = (
        probe.has_metadata(
            connect, cluster_id=config.cluster_id, address=address, timeout_ms=PROBE_TIMEOUT_MS
        )
        for address in config.controller_quorum_bootstrap_servers
    )
    return any(await asyncio.gather(*probes))


def _not_writable_error(path: Path, error: OSError) -> StartError:
    return StartError(
        f"The data directory {path} cannot be created or written: {error.strerror or error}. "
        "Choose another directory, or give the user running the node write access."
    )


def _refuse_second_cluster(config: ControllerConfig, path: Path) -> None:
    """Refuse to start as the only voter with an empty directory, unless that was asked for.

    A quorum's first voter may still be configured as the only voter after others were added. If it
    then lost its disk, it would lead a second cluster with the same id, and every write that it
    acknowledged would be lost.
    """
    if not is_formatted(path) and not config.settings.flag("klamm.quorum.begin.alone"):
        raise StartError(
            f"{path} is empty, and node {config.node_id} is configured as the only voter: it "
            "would start a new cluster. If that is intended, create the directory with "
            "`kafka-storage format`, or set klamm.quorum.begin.alone=true for the first start. If "
            "the node has lost its disk, rejoin it to its cluster: list the other controllers in "
            "controller.quorum.bootstrap.servers instead of controller.quorum.voters, format the "
            "directory with --no-initial-controllers, and set "
            "controller.quorum.auto.join.enable=true."
        )
