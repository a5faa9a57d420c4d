"""Options that several commands have in common."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer


class Output(StrEnum):
    """The output format."""

    TABLE = "table"
    JSON = "json"


OutputOption = Annotated[Output, typer.Option("--output", "-o", help="The output format.")]

DirOption = Annotated[
    Path | None,
    typer.Option("--dir", help="The directory of a local cluster started with `klamm up`."),
]

ControllerOption = Annotated[
    str | None,
    typer.Option("--controller", metavar="HOST:PORT,…", help="Controller addresses (gRPC)."),
]

BootstrapOption = Annotated[
    str | None,
    typer.Option(
        "--bootstrap-server", metavar="HOST:PORT,…", help="Broker addresses (Kafka protocol)."
    ),
]

CommandConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--command-config",
        metavar="FILE",
        help="A Kafka client configuration file: security.protocol, ssl.…, sasl.…",
    ),
]

TimeoutOption = Annotated[float, typer.Option("--timeout", min=0.1, help="The timeout in seconds.")]

TIMEOUT_S = 10.0


def key_values(texts: list[str], option: str = "--config") -> dict[str, str]:
    """Parse the values of an option that takes KEY=VALUE."""
    pairs = [text.partition("=") for text in texts]
    if bad := [key for key, equals, _ in pairs if not equals or not key]:
        raise typer.BadParameter(f"{option} must be KEY=VALUE, got {bad[0]!r}")
    return {key.strip(): value.strip() for key, _, value in pairs}
