"""The `klamm config` commands, which document the configuration keys and check a file."""

import os
from pathlib import Path
from typing import Annotated

import typer

from klamm.common.errors import CommandError
from klamm.common.formatting import format_count
from klamm_tools.cli import output
from klamm_tools.cli.options import Output, OutputOption

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Check a node's configuration, or print all keys.",
)


@app.command("check")
def check(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A node's .properties file.")],
    overrides: Annotated[
        list[str] | None,
        typer.Option(
            "--override", metavar="KEY=VALUE", help="Set a key, as for kafka-server-start."
        ),
    ] = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Say whether a node would accept a configuration, without starting it.

    Like kafka-server-start, it also reads KAFKA_* variables, and loads the keys and certificates
    that the configuration names. It does not look at data directories or ports, so it is safe
    beside a running node, but cannot tell whether those are usable. The exit status is 0 if the
    configuration is valid, even with warnings, and 1 if it is not.

    \b
    klamm config check server.properties
    klamm config check server.properties --override node.id=2 -o json
    """
    from klamm.config.load import Arguments
    from klamm_tools.cli import config_check

    verdict = config_check.check(Arguments(file, tuple(overrides or ())), os.environ)
    if format_ is Output.JSON:
        output.write_json({"valid": not verdict.problems, **verdict._asdict()})
    else:
        for warning in verdict.warnings:
            output.note(f"Warning: {warning}.")
    if verdict.problems:
        head = (
            f"A node would not start with {file}: {format_count(len(verdict.problems), 'problem')}."
        )
        raise CommandError("\n  ".join((head, *verdict.problems)))
    if format_ is not Output.JSON:
        typer.echo(f"{file} is valid for a {' and '.join(verdict.roles)}.")


@app.command("reference")
def reference(format_: OutputOption = Output.TABLE) -> None:
    """Print all configuration keys with types, defaults and allowed values, as Markdown or JSON.

    \b
    klamm config reference > docs/reference/configuration.md
    """
    from klamm.config.reference import reference_json, reference_markdown

    if format_ is Output.JSON:
        output.write_json(reference_json())
    else:
        typer.echo(reference_markdown(), nl=False)


@app.callback()
def _config() -> None:
    """Configuration keys."""
