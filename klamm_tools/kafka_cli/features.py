"""`kafka-features`: show and change the cluster's feature levels (KIP-584, KIP-778)."""

import re
from argparse import Namespace
from collections.abc import Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError
from klamm.metadata.features import MAX_LEVELS, METADATA_VERSION, RELEASES
from klamm_tools.kafka_cli import command, storage
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import SubcommandParser
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm_tools.admin_client.quorum import Client

UPGRADE = 1
SAFE_DOWNGRADE = 2
UNSAFE_DOWNGRADE = 3
"""Kafka's numbers for the types of an update."""

LEVEL_MAX = 32_767

_CHANGES = {
    "upgrade": "Upgrade features.",
    "downgrade": "Downgrade features.",
    "disable": "Set features to level 0.",
}


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parser().parse_args(arguments)
    if "run" in options:
        return int(options.run(options))
    if options.bootstrap_server is None and options.bootstrap_controller is None:
        raise ToolError("You must specify either --bootstrap-controller or --bootstrap-server.")
    if options.command == "describe":
        command.run_with_quorum_client(options, _describe)
    else:
        levels = _levels(options)
        command.run_with_quorum_client(options, lambda client: _update(client, levels, options))
    return 0


def _parser() -> SubcommandParser:
    parser = SubcommandParser(
        "kafka-features",
        description="Show and change feature levels. In Klamm, group.version, kraft.version, "
        "share.version and eligible.leader.replicas.version are always on.",
        epilog="Example: kafka-features --bootstrap-server localhost:9092 describe",
    )
    add_bootstrap_option = parser.add_mutually_exclusive_group().add_argument
    add_bootstrap_option("--bootstrap-server", help="The brokers to connect to: host:port,…")
    add_bootstrap_option(
        "--bootstrap-controller", help="Klamm's controllers to connect to: host:port,…"
    )
    parser.add_argument(
        "--command-config", metavar="FILE", help="A Kafka client configuration file."
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    commands.add_parser("describe", help="Show the supported and the finalized levels.")
    for name, text in _CHANGES.items():
        change = commands.add_parser(name, help=text, description=text)
        change.set_defaults(release_version=None, metadata=None, unsafe=False)
        add = change.add_argument
        form = "NAME" if name == "disable" else "NAME=LEVEL"
        add("--feature", action="append", default=[], metavar=form, help="Can be repeated.")
        if name != "disable":
            add("--release-version", help="Set all features to the levels of this release.")
            add("--metadata", metavar="RELEASE", help=f"Set {METADATA_VERSION} to this release.")
        if name != "upgrade":
            add("--unsafe", action="store_true", help="Downgrade even if metadata may be lost.")
        add("--dry-run", action="store_true", help="Only check whether the change is possible.")
    storage.add_feature_commands(commands)
    return parser


def _levels(options: Namespace) -> dict[str, int]:
    """The levels that the options ask for.

    Raises:
        ToolError: The options are invalid.
    """
    levels: dict[str, int] = {}
    if options.release_version is not None:
        if options.feature or options.metadata is not None:
            raise ToolError("Can not specify `release-version` with other feature flags.")
        return MAX_LEVELS | {METADATA_VERSION: _level_of(options.release_version)}
    if options.metadata is not None:
        levels[METADATA_VERSION] = _level_of(options.metadata)
    for text in options.feature:
        name, level = (text, 0) if options.command == "disable" else _parse_feature(text)
        if name in levels:
            raise ToolError(f"Feature {name} was specified more than once.")
        levels[name] = level
    if not levels:
        raise ToolError(f"You must specify at least one feature to {options.command}")
    return levels


def _parse_feature(text: str) -> tuple[str, int]:
    match = re.fullmatch(r"\s*([^=\s]+)\s*=\s*([0-9]{1,5})\s*", text)
    if match is None or int(match[2]) > LEVEL_MAX:
        raise ToolError(
            f"Can't parse feature=level string {text}: it must be NAME=LEVEL, with a level from 0 "
            f"to {LEVEL_MAX}."
        )
    return match[1], int(match[2])


def _level_of(release: str) -> int:
    """The level of metadata.version for a name such as 4.0-IV2, or 4.0."""
    levels = [level for level, name in RELEASES.items() if release in (name, name.split("-")[0])]
    if not levels:
        raise ToolError(
            f"Unknown {METADATA_VERSION} {release}. Supported {METADATA_VERSION} are "
            f"{', '.join(RELEASES.values())}"
        )
    return max(levels)


def _level_text(feature: str, level: int) -> str:
    return RELEASES.get(level, str(level)) if feature == METADATA_VERSION else str(level)


async def _describe(client: "Client") -> None:
    from klamm_tools.admin_client import cluster

    response = await cluster.describe_features(client)
    finalized = {feature.name: feature.max_version_level for feature in response.finalized_features}
    epoch = response.finalized_features_epoch
    for feature in sorted(response.supported_features, key=lambda feature: feature.name):
        say(
            f"Feature: {feature.name}",
            f"SupportedMinVersion: {_level_text(feature.name, feature.min_version)}",
            f"SupportedMaxVersion: {_level_text(feature.name, feature.max_version)}",
            f"FinalizedVersionLevel: {_level_text(feature.name, finalized.get(feature.name, 0))}",
            f"Epoch: {epoch if epoch >= 0 else '-'}",
            sep="\t",
        )


async def _update(client: "Client", levels: dict[str, int], options: Namespace) -> None:
    """Change all levels or none.

    Raises:
        ToolError: The cluster refuses.
    """
    from klamm_tools.admin_client import cluster

    verb = options.command
    downgrade = UNSAFE_DOWNGRADE if options.unsafe else SAFE_DOWNGRADE
    upgrade_type = UPGRADE if verb == "upgrade" else downgrade
    targets = {name: "" if verb == "disable" else f" to {levels[name]}" for name in sorted(levels)}
    try:
        await cluster.update_features(client, levels, upgrade_type, validate_only=options.dry_run)
    except ApiError as error:
        for name, target in targets.items():
            say(f"{'Can' if options.dry_run else 'Could'} not {verb} {name}{target}.", end=" ")
            say(error.message)
        raise ToolError(f"{len(levels)} out of {len(levels)} operation(s) failed.") from error
    for name, target in targets.items():
        say(f"{name} {'can be' if options.dry_run else 'was'} {verb}d{target}.")
