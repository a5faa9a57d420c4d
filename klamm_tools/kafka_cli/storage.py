"""`kafka-storage`: formats the data directories of a node, and shows how they are formatted.

A new cluster always gets this Klamm version's feature levels. Options that request a different
Kafka release, or a feature that Klamm does not version, produce a warning.
"""

import argparse
import re
from collections.abc import Sequence
from pathlib import Path

from klamm.common.ids import parse_uuid, random_cluster_id
from klamm.common.private_files import create_only_private_files
from klamm.config import combined_mode, node
from klamm.config.controller import controller_listeners
from klamm.config.listeners import QuorumVoter, parse_voters
from klamm.config.load import META_PROPERTIES, read_file, with_former_directory
from klamm.config.settings import Problems, Settings, resolve
from klamm.directory import DataDirectory, InitialUsers, check_roles, parse_meta
from klamm.metadata.features import (
    ALWAYS_ON,
    MAX_LEVELS,
    METADATA_VERSION,
    METADATA_VERSION_MAX,
    RELEASES,
)
from klamm_tools.kafka_cli import command, initial_users
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import SubcommandParser, attribute
from klamm_tools.kafka_cli.output import say

RELEASE = RELEASES[METADATA_VERSION_MAX]

_KAFKA_RELEASE = re.compile(r"(3\.[3-9]|4\.\d+)(\.\d+|-IV\d+)?")
_KAFKA_FEATURES = (*ALWAYS_ON, "streams.version")
"""Features whose level can be chosen in Kafka, but not in Klamm."""

_LEVELS = MAX_LEVELS | ALWAYS_ON


def main() -> None:
    """Run the tool."""
    create_only_private_files()  # meta.properties has the keys of --add-scram.
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    """Run a command line, and return the exit status."""
    options = _parser().parse_args(arguments)
    return int(options.run(options))


def _parser() -> SubcommandParser:
    parser = SubcommandParser("kafka-storage", description="The Kafka storage tool.")
    subparsers = parser.add_subparsers(required=True, dest="command", metavar="COMMAND")
    config = SubcommandParser(add_help=False)
    config.add_argument("--config", "-c", required=True, help="The node's configuration file.")

    info = subparsers.add_parser("info", parents=[config], help="Show how a node is formatted.")
    info.set_defaults(run=_info)
    format_ = subparsers.add_parser(
        "format", parents=[config], help="Format the directories of a node."
    )
    format_.set_defaults(run=_format)
    _add_format_options(format_)
    add_feature_commands(subparsers)
    random = subparsers.add_parser("random-uuid", help="Print a new cluster id.")
    random.set_defaults(run=_random_uuid)
    return parser


def add_feature_commands(subparsers: "argparse._SubParsersAction[SubcommandParser]") -> None:
    """Add the subcommands that `kafka-features` has, too. They set the option `run`."""
    versions = subparsers.add_parser("version-mapping", help="Show the features of a release.")
    versions.set_defaults(run=_version_mapping)
    versions.add_argument(
        "--release-version", "-r", help=f"The release. Only {RELEASE} is supported."
    )
    dependencies = subparsers.add_parser(
        "feature-dependencies", help="Show the dependencies of features."
    )
    dependencies.set_defaults(run=_feature_dependencies)
    dependencies.add_argument(
        "--feature",
        "-f",
        action="append",
        required=True,
        help="The level of a feature: NAME=LEVEL. Can be repeated.",
    )


def _add_format_options(format_: argparse.ArgumentParser) -> None:
    format_.add_argument("--cluster-id", "-t", required=True, help="The cluster's id.")
    format_.add_argument(
        "--ignore-formatted",
        "-g",
        action="store_true",
        help="Skip directories that are already formatted.",
    )
    format_.add_argument(
        "--release-version",
        "-r",
        help=f"A Kafka release. Releases other than {RELEASE} have no effect.",
    )
    format_.add_argument(
        "--feature",
        "-f",
        action="append",
        default=[],
        help=(
            "The level of a feature: NAME=LEVEL. Has no effect for features that are versioned "
            "only in Kafka."
        ),
    )
    format_.add_argument(
        "--add-scram",
        "-S",
        action="append",
        default=[],
        metavar="USER",
        help="A user of the new cluster: SCRAM-SHA-256=[name=alice,password=secret], or the same "
        "with SCRAM-SHA-512. Format all initial controllers with the same users. Can be repeated.",
    )
    quorum = format_.add_mutually_exclusive_group()
    quorum.add_argument(
        "--standalone",
        "-s",
        action="store_true",
        help="Format the only controller of a new cluster.",
    )
    quorum.add_argument(
        "--no-initial-controllers",
        "-N",
        action="store_true",
        help="Format a controller that joins a running cluster.",
    )
    quorum.add_argument(
        "--initial-controllers",
        "-I",
        metavar="ID@HOST:PORT:DIRECTORY_ID,…",
        help="All initial controllers of a new cluster. The directory ids in this list are "
        "ignored: each directory gets a random id.",
    )


def _settings(options: argparse.Namespace) -> Settings:
    """The node's configuration.

    Raises:
        StartError: It cannot be read or is invalid, or the node has data of another format.
    """
    problems = Problems()
    settings = resolve(with_former_directory(read_file(Path(options.config))), problems)
    if not settings.members("process.roles"):
        problems.add("process.roles is required.")
    node.node_id(settings, problems)
    problems.raise_if_any(f"The node of {options.config}")
    check_roles(settings)
    return settings


def _format(options: argparse.Namespace) -> int:
    users = initial_users.parse(options.add_scram)
    _check_features(options)
    settings = _settings(options)
    voters = _initial_controllers(options, settings)
    if "controller" not in settings.members("process.roles"):
        for name in ("add-scram", "standalone", "initial-controllers"):
            if getattr(options, attribute(name)):
                command.no_effect(f"--{name}", "process.roles does not include controller")
    elif users and voters == ():
        command.no_effect(
            "--add-scram", "this controller is joining a cluster that already has its users"
        )
    status = _format_directories(
        settings, options.cluster_id, voters, users, skip=options.ignore_formatted
    )
    if options.initial_controllers and voters:
        command.print_stderr(
            "The directory ids in --initial-controllers are ignored: each directory gets a random "
            "id, so that a wiped disk cannot be mistaken for the old one."
        )
    return status


def _check_features(options: argparse.Namespace) -> None:
    """Warn of what has no effect.

    Raises:
        ToolError: A release or a feature is unknown.
    """
    release = options.release_version
    fixed_release_reason = f"a new cluster has {METADATA_VERSION} {RELEASE}"
    if release is not None and release != RELEASE and _KAFKA_RELEASE.fullmatch(release):
        command.no_effect(f"--release-version {release}", fixed_release_reason)
    else:
        _check_release(release)
    for text in options.feature:
        name, _, number = text.partition("=")
        if name in _KAFKA_FEATURES and number.isdecimal():
            state = "always on" if name in ALWAYS_ON else "not supported"
            command.no_effect(f"--feature {text}", f"this feature is {state} in Klamm")
        elif name == METADATA_VERSION and number.isdecimal() and int(number) != MAX_LEVELS[name]:
            command.no_effect(f"--feature {text}", fixed_release_reason)
        elif _feature(text)[1] != MAX_LEVELS[name]:
            raise ToolError(
                f"A new cluster has {name}={MAX_LEVELS[name]}: UpdateFeatures changes it."
            )


def _initial_controllers(
    options: argparse.Namespace, settings: Settings
) -> tuple[QuorumVoter, ...] | None:
    """The first voters of a dynamic quorum; None for a static quorum, and for a broker.

    Raises:
        ToolError, StartError: The options and the configuration do not fit together.
    """
    is_bootstrapping = options.standalone or options.initial_controllers is not None
    option = "--standalone" if options.standalone else "--initial-controllers"
    has_voters = bool(settings.members("controller.quorum.voters"))
    if has_voters and is_bootstrapping:
        raise ToolError(
            f"You cannot specify controller.quorum.voters and format the node with {option}."
        )
    if has_voters or "controller" not in settings.members("process.roles"):
        return None
    if options.no_initial_controllers:
        return ()
    if not is_bootstrapping:
        raise ToolError(
            "Because controller.quorum.voters is not set on this controller, you must specify one "
            "of the following: --standalone, --initial-controllers, or --no-initial-controllers."
        )
    problems = Problems()
    node_id = node.node_id(settings, problems)
    _, advertised = controller_listeners(settings, problems)
    problems.raise_if_any(f"The node of {options.config}")
    assert advertised is not None, "a missing listener is one of the problems"
    if options.standalone:
        return (QuorumVoter(voter_id=node_id, host=advertised.host, port=advertised.port),)
    voters = _parse_controllers(options.initial_controllers)
    if all(voter.voter_id != node_id for voter in voters):
        raise ToolError(
            f"--initial-controllers does not include this node, node.id={node_id}. A controller "
            "that joins later needs --no-initial-controllers."
        )
    return voters


def _parse_controllers(text: str) -> tuple[QuorumVoter, ...]:
    """Parse `ID@HOST:PORT:DIRECTORY_ID,…`.

    Raises:
        ToolError: It is invalid.
    """
    parts = [part.strip().rpartition(":") for part in text.split(",")]
    try:
        for _, _, directory_id in parts:
            parse_uuid(directory_id)
        return parse_voters(tuple(voter for voter, _, _ in parts))
    except ValueError as error:
        raise ToolError(
            "--initial-controllers must be ID@HOST:PORT:DIRECTORY_ID,… with distinct ids, and "
            f"directory ids from `kafka-storage random-uuid`, got {text!r}."
        ) from error


def _format_directories(
    settings: Settings,
    cluster_id: str,
    voters: tuple[QuorumVoter, ...] | None,
    users: InitialUsers,
    *,
    skip: bool,
) -> int:
    if not node.CLUSTER_ID.fullmatch(cluster_id):
        raise ToolError(
            f"--cluster-id must be 1 to 64 characters from [A-Za-z0-9_-], got {cluster_id!r}."
        )
    node_id = node.node_id(settings, Problems())
    directories = {role: Path(path) for role, path in node.data_directories(settings).items()}
    formatted = [path for path in directories.values() if (path / META_PROPERTIES).exists()]
    if formatted and not skip:
        raise ToolError(
            f"Log directory {formatted[0]} is already formatted. Use --ignore-formatted to ignore "
            "this directory and format the others."
        )
    for role, path in directories.items():
        first_voters, first_users = (voters, users) if role == "controller" else (None, ())
        DataDirectory.open(
            path, cluster_id, node_id, initial_controllers=first_voters, initial_users=first_users
        ).close()
        if path not in formatted:
            say(f"Formatting metadata directory {path} with {METADATA_VERSION} {RELEASE}.")
    combined_mode.mark(settings, cluster_id, node_id)
    if len(formatted) == len(directories):
        say("All of the log directories are already formatted.")
    return 0


def _info(options: argparse.Namespace) -> int:
    directories = node.data_directories(_settings(options)).values()
    formatted = []
    problems = []
    for path in map(Path, directories):
        meta_path = path / META_PROPERTIES
        if not path.exists():
            problems.append(f"{path} does not exist")
        elif not meta_path.exists():
            problems.append(f"{path} is not formatted.")
        else:
            formatted.append((path, parse_meta(meta_path, meta_path.read_bytes())))
    if formatted:
        _print_found("log directory", "log directories", [str(path) for path, _ in formatted])
        meta = formatted[0][1]
        values = meta.encode().decode().splitlines()[:4]
        say(f"Found metadata: {{{', '.join(sorted(values))}}}", end="\n\n")
    if problems:
        _print_found("problem", "problems", problems)
    return 1 if problems else 0


def _print_found(one: str, many: str, lines: Sequence[str]) -> None:
    say(f"Found {one if len(lines) == 1 else many}:")
    say(*(f"  {line}" for line in lines), "", sep="\n")


def _version_mapping(options: argparse.Namespace) -> int:
    _check_release(options.release_version)
    for name, level in _LEVELS.items():
        say(f"{name}={level}" + (f" ({RELEASE})" if name == METADATA_VERSION else ""))
    return 0


def _feature_dependencies(options: argparse.Namespace) -> int:
    for feature in options.feature:
        name, level = _feature(feature)
        say(f"{name}={level} has no dependencies.")
    return 0


def _random_uuid(_: argparse.Namespace) -> int:
    say(random_cluster_id())
    return 0


def _check_release(name: str | None) -> None:
    if name not in (None, RELEASE):
        raise ToolError(
            f"Unknown {METADATA_VERSION} '{name}'. Supported {METADATA_VERSION} are: {RELEASE}"
        )


def _feature(text: str) -> tuple[str, int]:
    """Parse NAME=LEVEL.

    Raises:
        ToolError: There is no such feature or level.
    """
    name, _, level = text.partition("=")
    if name not in _LEVELS:
        names = ", ".join(_LEVELS)
        raise ToolError(f"Unsupported feature: {name}. Supported features are: {names}")
    if not (level.isascii() and level.isdecimal() and int(level) <= _LEVELS[name]):
        raise ToolError(f"the level of {name} must be at most {_LEVELS[name]}, got {text!r}")
    return name, int(level)
