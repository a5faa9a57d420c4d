"""Reads a node's configuration from its command line, file and environment.

    kafka-server-start [server.properties] [--override key=value]…

The file is optional: in a container, everything can be in the environment.
"""

import argparse
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from klamm.common import text_files
from klamm.common.errors import StartError
from klamm.config import combined_mode, node
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.settings import Problems, Settings, resolve
from klamm.config.sources import ConfigEntry, from_environment, from_file, from_overrides

CLUSTER_ID = "cluster.id"
META_PROPERTIES = combined_mode.META_PROPERTIES


@dataclass(frozen=True, slots=True)
class Arguments:
    """The parsed command line of a node."""

    file: Path | None = None
    overrides: tuple[str, ...] = ()
    end_with_stdin: bool = False
    """Whether to exit immediately when standard input is closed."""
    signals_to_parent: bool = False
    """Whether to pass SIGTERM and SIGINT on to the parent process, instead of stopping."""


def parse_arguments(argv: Sequence[str]) -> Arguments:
    """Parse `argv`, without the program's name. Exits with status 2 and a usage line if it is
    invalid."""
    parser = argparse.ArgumentParser(
        prog="kafka-server-start",
        description="Run a controller, a broker, or both, until SIGTERM.",
        epilog=(
            "With -daemon as the first argument, the node runs in the background. The "
            "configuration keys are the same as Kafka's, and can also be set with KAFKA_* "
            "environment variables. See docs/reference/configuration.md."
        ),
    )
    parser.add_argument("file", nargs="?", type=Path, help="a Kafka .properties file")
    parser.add_argument(
        "--override",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="set a key, overriding the file and the environment; can be repeated",
    )
    parser.add_argument(
        "--end-with-stdin",
        action="store_true",
        help="exit immediately when standard input is closed, as when the parent process dies",
    )
    # Only for the child processes of `klamm_tools.server`.
    parser.add_argument("--signals-to-parent", action="store_true", help=argparse.SUPPRESS)
    parsed = parser.parse_args(argv)
    return Arguments(
        parsed.file, tuple(parsed.override), parsed.end_with_stdin, parsed.signals_to_parent
    )


def load_broker(arguments: Arguments, environment: Mapping[str, str]) -> BrokerConfig:
    """A broker's configuration.

    Raises:
        StartError: The message has all problems.
    """
    return BrokerConfig.from_sources(gather(arguments, environment))


def load_controller(arguments: Arguments, environment: Mapping[str, str]) -> ControllerConfig:
    """A controller's configuration.

    Raises:
        StartError: The message has all problems.
    """
    return ControllerConfig.from_sources(gather(arguments, environment))


def gather(arguments: Arguments, environment: Mapping[str, str]) -> tuple[ConfigEntry, ...]:
    """Like `read_sources`, but also look at the data directory. If no source sets a cluster id, it
    comes from that directory, if that is formatted.

    Raises:
        StartError: The file cannot be read.
    """
    entries = with_former_directory(read_sources(arguments, environment))
    if has_cluster_id(entries):
        return entries
    return (*entries, *_formatted_cluster_id(resolve(entries, Problems())))


def read_sources(arguments: Arguments, environment: Mapping[str, str]) -> tuple[ConfigEntry, ...]:
    """Collect the settings from the file, the environment and --override. Later ones override
    earlier ones.

    Raises:
        StartError: The file cannot be read.
    """
    file = () if arguments.file is None else read_file(arguments.file)
    return (*file, *from_environment(environment), *from_overrides(arguments.overrides))


def has_cluster_id(entries: Sequence[ConfigEntry]) -> bool:
    return any(entry.key == CLUSTER_ID and entry.text for entry in entries)


def with_former_directory(entries: tuple[ConfigEntry, ...]) -> tuple[ConfigEntry, ...]:
    """Let a node that once had both roles, and now has one, keep that role's directory,
    LOG_DIR/ROLE."""
    settings = resolve(entries, Problems())
    roles = settings.members("process.roles")
    base = node.log_dirs(settings)[0]
    if len(roles) != 1:
        return entries
    role_directory = f"{base}/{roles[0]}"
    if os.path.exists(f"{base}/{META_PROPERTIES}"):
        had_both = combined_mode.is_marked(Path(base))
    else:
        had_both = os.path.exists(f"{role_directory}/{META_PROPERTIES}")
    if had_both:
        return (*entries, ConfigEntry("log.dirs", role_directory, "the node's previous roles"))
    return entries


def _formatted_cluster_id(settings: Settings) -> Iterator[ConfigEntry]:
    """The cluster ids of the data directories, which are checked when these are opened."""
    for directory in node.data_directories(settings).values():
        path = Path(directory, META_PROPERTIES)
        if path.is_file():
            for entry in read_file(path):
                if entry.key == CLUSTER_ID:
                    yield replace(entry, origin=str(path))


def read_file(path: Path) -> tuple[ConfigEntry, ...]:
    """The settings of a `.properties` file.

    Raises:
        StartError: It cannot be read.
    """
    return from_file(path.name, read_text(path))


def read_text(path: Path) -> str:
    """The text of a configuration file.

    Raises:
        StartError: It cannot be read, or is too long.
    """
    try:
        return text_files.read_text(path)
    except OSError as error:
        raise StartError(f"Cannot read the configuration file {path}: {error.strerror}.") from error
