"""The `klamm config` commands, which document the configuration keys."""

import typer

from klamm_tools.cli import output
from klamm_tools.cli.options import Output, OutputOption

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help="Print all configuration keys.")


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
