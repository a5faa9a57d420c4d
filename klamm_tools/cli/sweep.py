"""The `klamm sweep` command, which reruns a test command with one fault after another."""

import json
import shlex
import shutil
import signal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.common.errors import CommandError, UnreachableError
from klamm.faults.fault import Fault, InvalidFaultError
from klamm_tools.cli import output
from klamm_tools.cli.cluster import TopicsOption
from klamm_tools.cli.options import Output, OutputOption

if TYPE_CHECKING:
    from klamm_tools.sweep.report import Report
    from klamm_tools.sweep.search import Settings

TIMEOUT_S = 120.0
BROKERS = 3
"""With a single broker, librdkafka 2.16 can take 45 s to find it again after a lost connection."""

HAS_FINDINGS = 1
UNFINISHED = 2
"""Exit statuses."""

ApplicationOption = Annotated[
    list[str] | None,
    typer.Option(
        "--application",
        metavar="COMMAND",
        help=(
            "Run this program alongside the test, as an application that the sweep may kill. Can "
            "be repeated."
        ),
    ),
]
AllOption = Annotated[
    bool, typer.Option("--all", help="Try the full list of faults instead of about ten.")
]
ExactlyOnceOption = Annotated[
    bool, typer.Option("--exactly-once", help="Count duplicates as findings.")
]
StrictOption = Annotated[
    bool,
    typer.Option("--strict", help="Count every failed run, even if no records were harmed."),
]
AcceptedOption = Annotated[
    Path | None,
    typer.Option(
        "--accepted",
        metavar="FILE",
        help="A file of accepted findings. Defaults to klamm-accepted.txt, if it exists.",
    ),
]
TimeoutOption = Annotated[
    float,
    typer.Option("--timeout", min=1, help="How long the test may take without faults, in seconds."),
]
FaultOption = Annotated[
    str | None,
    typer.Option("--fault", metavar="JSON", help="Run the command once, with this fault."),
]
OnlyOption = Annotated[
    list[str] | None,
    typer.Option(
        "--only",
        metavar="NAME",
        help="Try only the faults for this API (Produce) or with this outcome (rebalance).",
    ),
]
BasePortOption = Annotated[
    int | None,
    typer.Option(
        "--base-port",
        min=0,
        max=65_535,
        help="The first broker's port; 0 picks a free port. Defaults to 9092 if it is free.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("sweep", context_settings={"allow_interspersed_args": False})(sweep)


def sweep(
    command: Annotated[
        list[str], typer.Argument(metavar="-- COMMAND…", help="The command that runs the test.")
    ],
    application: ApplicationOption = None,
    is_all: AllOption = False,
    only: OnlyOption = None,
    exactly_once: ExactlyOnceOption = False,
    strict: StrictOption = False,
    accepted: AcceptedOption = None,
    timeout: TimeoutOption = TIMEOUT_S,
    fault: FaultOption = None,
    topics: TopicsOption = "",
    brokers: Annotated[
        int, typer.Option("--brokers", min=1, help="The number of brokers.")
    ] = BROKERS,
    base_port: BasePortOption = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Find the faults that break a test, in any language.

    \b
    klamm sweep -- npm test
    klamm sweep --topics orders:6:3 --application 'node shop.js' -- node test.js
    klamm sweep --fault '{"api": "Produce", "then": "response lost"}' -- npm test

    Starts a cluster and runs the command twice without faults, then once for each fault: a request
    fails, a group rebalances, an application is killed, or a log has gaps and unusual records. The
    command must exit with status 0 if the test passes. It and the applications get a broker's
    address in the environment variables KAFKA_BOOTSTRAP_SERVERS, BOOTSTRAP_SERVERS, KAFKA_BROKERS
    and SPRING_KAFKA_BOOTSTRAP_SERVERS, and the URL of the HTTP API in KLAMM.

    Exit status: 0 if there are no findings, 1 if there are, 2 if the sweep did not finish.
    """
    applications = application or []
    _check_arguments([command, *map(_words, applications)], only or [])
    single_fault = None if fault is None else _parse_fault(fault)
    options = [word for command_line in applications for word in ("--application", command_line)]
    options += ["--topics", topics] if topics else []
    options += ["--brokers", str(brokers)] if brokers != BROKERS else []
    options += ["--base-port", str(base_port)] if base_port else []
    from klamm_tools.sweep.accepted import read_accepted
    from klamm_tools.sweep.judgement import Strictness
    from klamm_tools.sweep.report import Report
    from klamm_tools.sweep.search import Settings

    try:
        accepted_findings = read_accepted(accepted, Path())
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error
    report = Report(" ".join(shlex.join(command).split()), accepted_findings, command, options)
    settings = Settings(timeout, is_all, only or [], Strictness(exactly_once, strict))
    _run(report, (brokers, topics, base_port), applications, single_fault, settings, format_)
    if report.findings:
        raise typer.Exit(HAS_FINDINGS)
    raise typer.Exit(UNFINISHED if report.unsuitable or report.unfinished else 0)


def _run(
    report: "Report",
    cluster: tuple[int, str, int | None],
    applications: list[str],
    single_fault: Fault | None,
    settings: "Settings",
    format_: Output,
) -> None:
    """Sweep, and print the report, also after Ctrl-C; or run once with the fault `single_fault`."""
    from klamm_tools.sweep import command as command_sweep

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # As with nohup.
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    try:
        with command_sweep.running_cluster(*cluster) as (kafka, variables):
            output.note(f"The cluster is up at {kafka.bootstrap_servers}.")
            programs = command_sweep.Programs(kafka, variables, report.command, applications)
            if single_fault is not None:
                raise typer.Exit(
                    0
                    if command_sweep.run_with_fault(programs, single_fault, output.note)
                    else HAS_FINDINGS
                )
            try:
                command_sweep.sweep(report, programs, settings, output.note)
            finally:
                if format_ is Output.JSON:
                    output.write_json(report.to_dict())
                else:
                    typer.echo(report.text())
    except (CommandError, TimeoutError) as error:
        raise UnreachableError(str(error)) from error


def _words(application: str) -> list[str]:
    try:
        return shlex.split(application) or [""]
    except ValueError as error:
        raise typer.BadParameter(f"--application {application}: {error}") from error


def _check_arguments(commands: list[list[str]], only: list[str]) -> None:
    for program, *_ in commands:
        if shutil.which(program) is None:
            raise typer.BadParameter(f"command not found: {program}")
    if only:
        from klamm_tools.sweep.trials import CHOICES

        if unknown := [name for name in only if name not in CHOICES]:
            known = ", ".join(CHOICES)
            raise typer.BadParameter(f"--only: unknown value {unknown[0]}; choose from {known}")


def _parse_fault(text: str) -> Fault:
    try:
        return Fault.from_dict(json.loads(text))
    except (InvalidFaultError, json.JSONDecodeError, TypeError) as error:
        raise typer.BadParameter(f"--fault {error}") from error
