"""`kafka-cluster`: the cluster's id and its brokers, and unregistering a broker."""

from argparse import Namespace
from collections.abc import Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError
from klamm_tools.kafka_cli import broker_api_versions, command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import SubcommandParser
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.quorum import Client

_COMMANDS = {
    "cluster-id": "Print the cluster's id.",
    "unregister": "Remove a permanently stopped broker from the metadata.",
    "unregister-controller": "Not supported.",
    "list-endpoints": "List the brokers, or with --bootstrap-controller the controllers.",
    "api-versions": "Show the versions of each API that the brokers support.",
}


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parser().parse_args(arguments)
    _check_options(options)
    try:
        if options.command == "cluster-id":
            command.run_with_quorum_client(options, _print_id)
        elif options.bootstrap_controller is not None:
            command.run_with_quorum_client(options, _list_controllers)
        elif options.command == "list-endpoints":
            command.run_with_client(options, lambda client: _list_brokers(client, options))
        elif options.command == "unregister":
            command.run_with_client(options, lambda client: _unregister(client, options.id))
        else:
            command.run_with_client(options, broker_api_versions.print_versions)
    except ApiError as error:
        from klamm_tools.admin_client.error_descriptions import java_text

        raise ToolError(java_text(error)) from error
    return 0


def _parser() -> SubcommandParser:
    parser = SubcommandParser(
        "kafka-cluster",
        description="The Kafka cluster tool.",
        epilog="Example: kafka-cluster cluster-id --bootstrap-server localhost:9092",
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)
    for name, text in _COMMANDS.items():
        subparser = commands.add_parser(name, help=text, description=text)
        add_bootstrap_option = subparser.add_mutually_exclusive_group(required=True).add_argument
        add_bootstrap_option(
            "--bootstrap-server", "-b", help="The brokers to connect to: host:port,…"
        )
        add_bootstrap_option(
            "--bootstrap-controller", "-C", help="Klamm's controllers to connect to: host:port,…"
        )
        add = subparser.add_argument
        add("--command-config", "-c", metavar="FILE", help="A Kafka client configuration file.")
        add("--config", metavar="FILE", help="Deprecated alias of --command-config.")
        if name.startswith("unregister"):
            add("--id", "-i", type=int, required=True, help="The node's id.")
        if name == "list-endpoints":
            add("--include-fenced-brokers", action="store_true", help="Include fenced brokers.")
    return parser


def _check_options(options: Namespace) -> None:
    """Check the options of the command.

    Raises:
        ToolError: The options cannot be combined, or are not supported.
    """
    if options.config is not None:
        if options.command_config is not None:
            raise ToolError("--config and --command-config cannot be specified together.")
        say(
            "Option --config has been deprecated and will be removed in a future version. Use "
            "--command-config instead."
        )
        options.command_config = options.config
    if options.command == "unregister-controller":
        raise ToolError(
            "unregister-controller is not supported by Klamm's kafka-cluster: Klamm's controllers "
            "do not register. `kafka-metadata-quorum remove-controller` removes a voter."
        )
    if options.bootstrap_controller is None:
        return
    if options.command in ("unregister", "api-versions"):
        raise ToolError(
            f"--bootstrap-controller is not supported by Klamm's kafka-cluster {options.command}: "
            "use --bootstrap-server."
        )
    if options.command == "list-endpoints" and options.include_fenced_brokers:
        raise ToolError(
            "The option --include-fenced-brokers is only supported with --bootstrap-server option"
        )


async def _print_id(client: "Client") -> None:
    from klamm_tools.admin_client import cluster

    say(f"Cluster ID: {(await cluster.describe(client)).cluster_id}")


async def _unregister(client: "KafkaClient", broker_id: int) -> None:
    from klamm_tools.admin_client import cluster

    await cluster.unregister_broker(client, broker_id)
    say(f"Broker {broker_id} is no longer registered.")


async def _list_brokers(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import cluster

    description = await cluster.describe(client, with_fenced=options.include_fenced_brokers)
    rows = [
        (
            broker.broker_id,
            broker.host,
            broker.port,
            broker.rack,
            "fenced" if broker.is_fenced else "unfenced",
        )
        for broker in sorted(description.brokers, key=lambda broker: broker.broker_id)
    ]
    _print_endpoints(("ID", "HOST", "PORT", "RACK", "STATE"), rows, "broker")


async def _list_controllers(client: "Client") -> None:
    from klamm_tools.admin_client.quorum import describe

    rows = [
        (node_id, listeners[0].host, listeners[0].port, None)
        for node_id, listeners in sorted((await describe(client)).listeners.items())
        if listeners
    ]
    _print_endpoints(("ID", "HOST", "PORT", "RACK"), rows, "controller")


def _print_endpoints(titles: Sequence[str], rows: Sequence[Sequence[object]], kind: str) -> None:
    """The host and rack columns are as wide as their longest value, and the others have fixed
    widths."""
    texts = [["null" if cell is None else str(cell) for cell in row] for row in rows]
    widths = [
        max((len(row[index]) for row in texts), default=0) if title in ("HOST", "RACK") else 10
        for index, title in enumerate(titles)
    ]
    for row, last in ((titles, "ENDPOINT_TYPE"), *((row, kind) for row in texts)):
        say(*(f"{cell:{width}}" for cell, width in zip(row, widths, strict=True)), f"{last:15}")
