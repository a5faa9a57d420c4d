"""Decides whether a controller may start with an empty, unformatted directory.

An empty directory may belong to a new node, or to one whose disk was wiped. With `kafka-storage
format`, an operator says that the node is new. Otherwise it depends on the configuration:

    the node is the only voter     it does not start, because it could begin a second cluster
    it is one of several voters    it starts, but does not vote until its log has recovered
                                   (controller/raft/log_recovery.py)
    it is not a voter              it starts as an observer
"""

from pathlib import Path

from controller.quorum.disk.startup_recovery import mark_new_disk
from klamm.common.config.controller import ControllerConfig
from klamm.common.directory import is_formatted, is_new
from klamm.common.errors import StartError
from klamm.common.log.files import Files


def check_unformatted_directory(config: ControllerConfig, path: Path, files: Files) -> None:
    """Check the directory at `path` before it is opened.

    Raises:
        StartError: It is empty and the node could begin a second cluster, or it cannot be written.
    """
    voters = [voter.voter_id for voter in config.controller_quorum_voters]
    if voters == [config.node_id]:
        _refuse_second_cluster(config, path)
        return
    try:
        if config.node_id in voters and is_new(files, path):
            mark_new_disk(files, path)
    except OSError as error:
        raise StartError(
            f"The data directory {path} cannot be created or written: {error.strerror or error}. "
            "Choose another, or let the user that runs the node write there."
        ) from error


def _refuse_second_cluster(config: ControllerConfig, path: Path) -> None:
    """Begin a new cluster only on request.

    The first voter of a quorum may still be configured as its only voter after others were added.
    If it lost its disk, it would otherwise lead a second cluster with the same id, and what that
    acknowledges would be lost.
    """
    if not is_formatted(path) and not config.settings.flag("klamm.quorum.begin.alone"):
        raise StartError(
            f"{path} is empty, and node {config.node_id} is configured as the only voter: it "
            "would begin a new cluster. If you want that, create the directory with "
            "`kafka-storage format`, or set klamm.quorum.begin.alone=true for the first start. "
            "If the node has lost its disk, let it join its cluster again with "
            "`klamm join --replace` and a new directory."
        )
