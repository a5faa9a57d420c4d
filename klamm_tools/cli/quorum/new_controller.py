"""Creates the directory of the new controller that `klamm metadata restore` fills.

DIR/server.properties    its configuration, with the controller as the only voter
DIR/data                 its formatted data directory
"""

import shlex
import socket
from collections.abc import Mapping
from pathlib import Path

import typer

from klamm.common.errors import CommandError
from klamm.common.private_files import replace_file
from klamm.config.controller import ControllerConfig
from klamm.config.listeners import format_address, parse_addresses
from klamm.config.node import log_dir_key
from klamm.config.sources import from_file
from klamm.directory import DataDirectory

PROPERTIES = "server.properties"


def create(
    directory: Path, node_id: int, listen: str, cluster_id: str, overrides: Mapping[str, str]
) -> str:
    """Write the configuration, and format the data directory. Returns a message for the user.

    Args:
        directory: The directory, which need not exist.
        node_id: The controller's node.id.
        listen: Its HOST:PORT. Port 0 stands for any free port.
        cluster_id: The id of its cluster.
        overrides: More configuration keys.

    Raises:
        CommandError: The directory is in use for something else, or cannot be written.
        StartError: The configuration is invalid.
    """
    from klamm_tools.local_cluster.processes.cluster import LAYOUT_NAME

    path = directory / PROPERTIES
    if (directory / LAYOUT_NAME).exists():
        raise CommandError(
            f"{directory} is the directory of a cluster started with `klamm up`; choose a new one."
        )
    if path.exists():
        raise CommandError(f"{path} already exists; choose another directory.")
    address = _with_free_port(listen)
    data = str(directory / "data")
    keys = {
        "process.roles": "controller",
        "node.id": str(node_id),
        "cluster.id": cluster_id,
        "listeners": f"CONTROLLER://{address}",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"{node_id}@{address}",
        log_dir_key(data): data,
        **overrides,
    }
    text = "# Written by `klamm`.\n" + "".join(f"{key}={value}\n" for key, value in keys.items())
    config = ControllerConfig.from_sources(from_file(str(path), text))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        DataDirectory.open(Path(config.metadata_log_dir), config.cluster_id, config.node_id).close()
        replace_file(path, text)
    except OSError as error:
        raise CommandError(
            f"Cannot write to {directory}: {error.strerror} ({error.filename})."
        ) from error
    return (
        f"{directory} is formatted: controller-{node_id} of cluster {config.cluster_id}, "
        f"at {address}.\nStart it:  kafka-server-start {shlex.quote(str(path))}"
    )


def _with_free_port(listen: str) -> str:
    """`HOST:PORT`, with a free port in place of 0."""
    try:
        (address,) = parse_addresses((listen,))
    except ValueError as error:
        raise typer.BadParameter(f"--listen {error}") from error
    host, _, port = address.rpartition(":")
    if int(port):
        return address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as free:
        try:
            free.bind((host.strip("[]"), 0))
        except OSError as error:
            raise CommandError(f"Cannot listen on {listen}: {error.strerror}.") from error
        return format_address(host.strip("[]"), free.getsockname()[1])
