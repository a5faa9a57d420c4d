"""Finds the cluster of a container, for `docker exec CONTAINER klamm status`."""

from collections.abc import Mapping
from contextlib import suppress

from klamm.common.config.listeners import parse_voters
from klamm.common.config.node import bootstrap_servers
from klamm.common.config.settings import Problems, resolve
from klamm.common.config.sources import from_environment
from klamm.container.machine import controllers_file


def controllers(environment: Mapping[str, str]) -> tuple[str, ...]:
    """host:port of the controllers of the container's node, or else of those that the variables
    name; empty if there are none."""
    with suppress(OSError):
        return tuple(controllers_file().read_text().split(","))
    settings = resolve(from_environment(environment), Problems())
    try:
        voters = parse_voters(settings.members("controller.quorum.voters"))
    except ValueError:
        return ()
    return bootstrap_servers(settings, voters, Problems())
