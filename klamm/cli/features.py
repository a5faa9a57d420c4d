"""`klamm features …`: the levels of features, as in Kafka's `kafka-features` (KIP-584).

Nodes of a new version can work with the metadata log of an older one. They write no new kinds of
records until the level is upgraded, which is safe as soon as all nodes have the new version.
"""

from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.admin.controllers import Controllers
from klamm.cli import output
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.common.metadata.features import METADATA_VERSION, RELEASES, TRANSACTION_VERSION

if TYPE_CHECKING:
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import metadata_pb2 as metadata

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help="Levels of features.")

COLUMNS = (
    "Feature",
    "SupportedMinVersion",
    "SupportedMaxVersion",
    "FinalizedVersionLevel",
    "Epoch",
)

UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE = 1, 2, 3

MetadataOption = Annotated[
    str | None,
    typer.Option(
        "--metadata", metavar="V", help="The level of metadata.version, such as 24 or 4.0-IV2."
    ),
]
FeatureOption = Annotated[
    list[str] | None,
    typer.Option(
        "--feature", metavar="NAME=LEVEL", help="The level of a feature. Can be repeated."
    ),
]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")]


@app.callback()
def _features() -> None:
    """Show and change the levels of features."""


@app.command("describe")
@pass_connection
def describe(connection: Connection, format_: OutputOption = Output.TABLE) -> None:
    """Show the current level of each feature, and the levels that a controller supports.

    \b
    klamm features describe
    klamm features describe -o json
    """
    rows = connection.ask(lambda client: _rows(client, connection.timeout_ms))
    if format_ is Output.JSON:
        output.write_json(rows)
        return
    output.write_table(COLUMNS, [_cells(row) for row in rows])
    if any(_can_upgrade(row) for row in rows):
        output.note(
            "If all nodes run a version that supports higher levels, run: klamm features upgrade"
        )


@app.command("upgrade")
@pass_connection
def upgrade(
    connection: Connection,
    metadata: MetadataOption = None,
    feature: FeatureOption = None,
    dry_run: DryRunOption = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Upgrade the levels of features, either all of them or none.

    Without --metadata and --feature, all current features and transaction.version get the highest
    level that a controller supports. An upgrade is refused if a voter or a registered broker does
    not support the level. After an upgrade, a downgrade may be impossible.

    \b
    klamm features upgrade --dry-run
    klamm features upgrade --metadata 24
    klamm features upgrade --feature metadata.version=24
    """
    connection.check_target()
    named = _named(metadata, feature)

    async def question(controllers: Controllers) -> "admin.UpdateFeaturesResponse":
        levels = named or {
            row["feature"]: row["supported_max_version"]
            for row in await _rows(controllers, connection.timeout_ms)
            if row["finalized_version_level"] or row["feature"] == TRANSACTION_VERSION
        }
        return await _update(controllers, levels, UPGRADE, connection.timeout_ms, dry_run=dry_run)

    answer = connection.ask(question)
    _print_result(answer, "upgraded", format_, dry_run=dry_run)


@app.command("downgrade")
@pass_connection
def downgrade(
    connection: Connection,
    metadata: MetadataOption = None,
    feature: FeatureOption = None,
    unsafe: Annotated[
        bool, typer.Option("--unsafe", help="Downgrade even if metadata may be lost.")
    ] = False,
    dry_run: DryRunOption = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Downgrade the levels of features, either all of them or none. Level 0 removes a feature.

    A downgrade is refused if the log may have records that nodes of the lower level cannot read.

    \b
    klamm features downgrade --metadata 24 --dry-run
    """
    connection.check_target()
    levels = _named(metadata, feature)
    if not levels:
        raise typer.BadParameter("set --metadata or --feature")
    kind = UNSAFE_DOWNGRADE if unsafe else SAFE_DOWNGRADE

    async def question(controllers: Controllers) -> "admin.UpdateFeaturesResponse":
        return await _update(controllers, levels, kind, connection.timeout_ms, dry_run=dry_run)

    answer = connection.ask(question)
    _print_result(answer, "downgraded", format_, dry_run=dry_run)


async def _rows(controllers: Controllers, timeout_ms: int) -> list[dict[str, Any]]:
    from klamm.v1 import metadata_pb2 as metadata

    request = metadata.DescribeFeaturesRequest()
    answer = await controllers.describe_features(request, timeout_ms=timeout_ms)
    return [_row(feature, answer.header.offset) for feature in answer.features]


def _row(feature: "metadata.Feature", epoch: int) -> dict[str, Any]:
    return {
        "feature": feature.name,
        "supported_min_version": feature.min_level,
        "supported_max_version": feature.max_level,
        "finalized_version_level": feature.finalized_level,
        "epoch": epoch,
    }


def _cells(row: dict[str, Any]) -> tuple[object, ...]:
    name, *levels, epoch = row.values()
    return (name, *(_level_text(name, level) for level in levels), epoch)


def _level_text(feature: str, level: int) -> str:
    """A level with the name that Kafka's tools have for it."""
    release = RELEASES.get(level) if feature == METADATA_VERSION else None
    return f"{level}" if release is None else f"{level} ({release})"


def _can_upgrade(row: dict[str, Any]) -> bool:
    level: int = row["finalized_version_level"]
    highest: int = row["supported_max_version"]
    return (level > 0 or row["feature"] == TRANSACTION_VERSION) and level < highest


def _named(metadata: str | None, feature: list[str] | None) -> dict[str, int]:
    """The level of each feature in the options.

    Raises:
        typer.BadParameter: An option is missing or invalid, or a feature is set twice.
    """
    levels: dict[str, int] = {}
    given = [] if metadata is None else [f"{METADATA_VERSION}={_metadata_level(metadata)}"]
    for text in given + (feature or []):
        name, _, level = text.partition("=")
        if not name or not (level.isascii() and level.isdigit()):
            raise typer.BadParameter(f"--feature must be NAME=LEVEL, is {text!r}")
        if name in levels:
            raise typer.BadParameter(f"{name} is set twice")
        levels[name] = int(level)
    return levels


def _metadata_level(text: str) -> str:
    if text.isascii() and text.isdigit():
        return text
    for level, release in RELEASES.items():
        if text == release:
            return str(level)
    known = ", ".join(f"{level} ({release})" for level, release in RELEASES.items())
    raise typer.BadParameter(f"--metadata must be one of {known}, is {text!r}")


async def _update(
    controllers: Controllers, levels: dict[str, int], kind: int, timeout_ms: int, *, dry_run: bool
) -> "admin.UpdateFeaturesResponse":
    from klamm.v1 import admin_pb2 as admin

    upgrade_type = admin.FeatureUpgradeType.ValueType(kind)
    request = admin.UpdateFeaturesRequest(
        updates=[
            admin.FeatureUpdate(feature=name, level=level, upgrade_type=upgrade_type)
            for name, level in levels.items()
        ],
        validate_only=dry_run,
        timeout_ms=timeout_ms,
    )
    return await controllers.update_features(request, timeout_ms=timeout_ms)


def _print_result(
    answer: "admin.UpdateFeaturesResponse", what: str, format_: Output, *, dry_run: bool
) -> None:
    if format_ is Output.JSON:
        output.write_json(output.message_json(answer))
        return
    for feature in answer.features:
        level = _level_text(feature.feature, feature.level)
        if feature.level == feature.level_before:
            typer.echo(f"{feature.feature} is {level} already.")
        else:
            typer.echo(f"{feature.feature} {'can be' if dry_run else 'was'} {what} to {level}.")
