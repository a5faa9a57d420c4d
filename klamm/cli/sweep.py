"""`klamm sweep`."""

import json
import shlex
import shutil
import signal
from typing import Annotated

import typer

from klamm.cli import output
from klamm.cli.cluster import TopicsOption
from klamm.cli.options import Output, OutputOption
from klamm.common.errors import CommandError, UnreachableError
from klamm.common.faults.fault import Fault, InvalidFaultError

SECONDS = 60.0
BROKERS = 3
"""With a single one, librdkafka 2.16 can need 45 s to find it again after a lost connection."""

BREAKS, FAILS_ALREADY = 1, 2
"""Exit statuses."""


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("sweep", context_settings={"allow_interspersed_args": False})(sweep)


def sweep(
    command: Annotated[
        list[str], typer.Argument(metavar="-- COMMAND…", help="The command that runs the test.")
    ],
    seconds: Annotated[
        float, typer.Option("--seconds", min=1, help="How long to try faults.")
    ] = SECONDS,
    fault: Annotated[
        str | None,
        typer.Option("--fault", metavar="JSON", help="Run the command once, with this fault."),
    ] = None,
    topics: TopicsOption = "",
    format_: OutputOption = Output.TABLE,
) -> None:
    """Find the request whose failure breaks a test, in any language.

    \b
    klamm sweep -- npm test
    klamm sweep --seconds 300 --topics orders:6:3 -- mvn -q test
    klamm sweep --fault '{"api": "Produce", "then": "response lost"}' -- npm test

    Starts a cluster, and runs the command twice without faults. Then it runs the command again for
    each request that the command sent, and makes that request fail. The command must exit with
    status 0 if the test passes. It gets a broker's address in the environment variables
    KAFKA_BOOTSTRAP_SERVERS, BOOTSTRAP_SERVERS, KAFKA_BROKERS and SPRING_KAFKA_BOOTSTRAP_SERVERS,
    and the URL of the HTTP API in KLAMM.

    Exit status: 0 if no fault breaks the test, 1 if a fault breaks it, 2 if it fails without
    faults.
    """
    if shutil.which(command[0]) is None:
        raise typer.BadParameter(f"there is no command {command[0]}")
    alone = None if fault is None else _parsed(fault)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # As with nohup.
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    from klamm.sweep import command as swept
    from klamm.sweep.report import Report

    report = Report(shlex.join(command), command, topics)
    try:
        with swept.running_cluster(BROKERS, topics) as (kafka, environment):
            output.note(f"The cluster is up at {kafka.bootstrap_servers}.")
            if alone is not None:
                status = swept.run_alone(command, kafka, environment, alone, output.note)
                raise typer.Exit(BREAKS if status else 0)
            try:
                swept.sweep(report, kafka, environment, seconds, output.note)
            finally:
                if format_ is Output.JSON:
                    output.write_json(report.to_dict())
                else:
                    typer.echo(report.text())
    except (CommandError, TimeoutError) as error:
        raise UnreachableError(str(error)) from error
    if report.findings:
        raise typer.Exit(BREAKS)
    raise typer.Exit(FAILS_ALREADY if report.unsuitable or report.later_failure else 0)


def _parsed(text: str) -> Fault:
    try:
        return Fault.from_dict(json.loads(text))
    except (InvalidFaultError, json.JSONDecodeError, TypeError) as error:
        raise typer.BadParameter(f"--fault {error}") from error
