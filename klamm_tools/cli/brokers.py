"""The `klamm brokers list` command, which lists the registered brokers."""

from typing import TYPE_CHECKING, Any

import typer

from klamm.config.listeners import format_address
from klamm_tools.admin_client.controllers import ControllerApi, all_pages
from klamm_tools.admin_client.health import broker_state
from klamm_tools.cli import output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption

if TYPE_CHECKING:
    from klamm.v1 import metadata_pb2 as metadata

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help="List the brokers.")


@app.callback()
def _brokers() -> None:
    """List the brokers. `kafka-cluster unregister` removes one."""


@app.command("list")
@pass_connection
def list_(connection: Connection, format_: OutputOption = Output.TABLE) -> None:
    """List the registered brokers with their states, listeners and replicas.

    \b
    klamm brokers list
    klamm brokers list -o json --controller localhost:9093
    """

    async def work(controllers: ControllerApi) -> list[dict[str, Any]]:
        from klamm.v1 import metadata_pb2 as metadata

        request = metadata.ListBrokersRequest()
        response = await all_pages(controllers.list_brokers, request, connection.timeout_ms)
        return [broker_json(broker) for broker in response.brokers]

    brokers = connection.call_controllers(work)
    if format_ is Output.JSON:
        output.write_json(brokers)
    else:
        write_brokers(brokers)


def write_brokers(brokers: list[dict[str, Any]]) -> None:
    """Print a table of brokers."""
    columns = ("BROKER", "STATE", "RACK", "LISTENERS", "LEADS", "HOLDS", "EPOCH")
    rows = [
        (
            broker["id"],
            broker["state"],
            broker["rack"],
            [f"{name}://{address}" for name, address in broker["listeners"].items()],
            broker["leaders"],
            broker["replicas"],
            broker["broker_epoch"],
        )
        for broker in brokers
    ]
    output.write_table(columns, rows)


def broker_json(broker: "metadata.Broker") -> dict[str, Any]:
    """A broker in the JSON format of the commands."""
    return {
        "id": broker.broker_id,
        "state": broker_state(broker),
        "rack": broker.rack if broker.HasField("rack") else None,
        "listeners": {
            endpoint.name: format_address(endpoint.host, endpoint.port)
            for endpoint in broker.endpoints
        },
        "leaders": broker.leader_count,
        "replicas": broker.replica_count,
        "broker_epoch": broker.broker_epoch,
    }
