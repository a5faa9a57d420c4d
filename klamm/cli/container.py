"""Finds the cluster of a container, for `docker exec CONTAINER klamm status`."""

from collections.abc import Mapping
from pathlib import Path

from klamm.common.config.listeners import parse_voters
from klamm.common.config.load import Arguments, gather
from klamm.common.config.node import bootstrap_servers
from klamm.common.config.settings import Problems, resolve
from klamm.common.errors import StartError

MOUNTED = Path("/mnt/shared/config/server.properties")
SINGLE_NODE = Path("/opt/klamm/share/single-node.properties")
"""The configuration files of deploy/entrypoint.sh."""


def controllers(environment: Mapping[str, str]) -> tuple[str, ...]:
    """host:port of the controllers in the configuration of the container's node; empty if this is
    no container."""
    file = MOUNTED if MOUNTED.is_file() else None
    if file is None and not environment.get("KAFKA_PROCESS_ROLES") and SINGLE_NODE.is_file():
        file = SINGLE_NODE
    try:
        settings = resolve(gather(Arguments(file), environment), Problems())
        voters = parse_voters(settings.members("controller.quorum.voters"))
    except (StartError, ValueError):
        return ()
    return bootstrap_servers(settings, voters, Problems())
