"""Finds the cluster of a container, for `docker exec CONTAINER klamm status`."""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from klamm.common.config.listeners import parse_voters
from klamm.common.config.node import bootstrap_servers
from klamm.common.config.settings import Problems, resolve
from klamm.common.config.sources import from_environment
from klamm.container.machine import controllers_file


def controllers(environment: Mapping[str, str]) -> tuple[str, ...]:
    """host:port of the controllers of the container's node, or else of those that the variables
    name; empty if there are none."""
    with suppress(OSError):
        if _is_trusted(controllers_file().lstat().st_uid):
            return tuple(controllers_file().read_text().split(","))
    settings = resolve(from_environment(environment), Problems())
    try:
        voters = parse_voters(settings.members("controller.quorum.voters"))
    except ValueError:
        return ()
    return bootstrap_servers(settings, voters, Problems())


def _is_trusted(owner: int) -> bool:
    """Whether this is the caller, root, or the user of a container's first process. Any user can
    create a file in the temporary directory, and would then get the caller's requests.

    Raises:
        OSError: It is another user, and there is no /proc.
    """
    return owner in (os.geteuid(), 0) or owner == Path("/proc/1").stat().st_uid
