"""Finds the cluster of a container, for `docker exec CONTAINER klamm status`."""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.common.identity import Identity
from klamm.config.listeners import parse_voters
from klamm.config.node import bootstrap_servers
from klamm.config.security import LinkSecurity
from klamm.config.settings import Problems, resolve
from klamm.config.sources import from_environment
from klamm_tools.container.machine import broker_file, controllers_file

if TYPE_CHECKING:  # Kafka's messages take a moment to import.
    from klamm_tools.admin_client.same_cluster import Brokers


def controllers(environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the host:port of the container node's controllers, or else of those named in the
    environment. Empty if there are none."""
    with suppress(OSError):
        if _is_trusted(controllers_file().lstat().st_uid):
            return tuple(controllers_file().read_text().split(","))
    settings = resolve(from_environment(environment), Problems())
    try:
        voters = parse_voters(settings.members("controller.quorum.voters"))
    except ValueError:
        return ()
    return bootstrap_servers(settings, voters, Problems())


def own_broker(security: LinkSecurity, timeout_s: float) -> "Brokers | None":
    """The container's broker as the bootstrap server, so that no controller is needed. None if it
    has no listener with this security protocol that accepts connections here."""
    from klamm_tools.admin_client.reachability import connection_error
    from klamm_tools.admin_client.same_cluster import Brokers

    try:
        if not _is_trusted(broker_file().lstat().st_uid):
            return None
        broker = json.loads(broker_file().read_text())
    except (OSError, ValueError):
        return None
    for listener in broker["listeners"]:
        address = listener["address"]
        if listener["security_protocol"] == security.protocol and not connection_error(address):
            return Brokers(address, security, Identity(broker["cluster_id"]), timeout_s)
    return None


def _is_trusted(owner: int) -> bool:
    """Whether the owner is the caller, root, or the user of a container's first process. Any user
    can create a file in the temporary directory, and would then receive the caller's requests.

    Raises:
        OSError: It is another user, and there is no /proc.
    """
    return owner in (os.geteuid(), 0) or owner == Path("/proc/1").stat().st_uid
