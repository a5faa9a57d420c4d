"""`kafka-broker-api-versions`: the versions of each API that brokers support."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.common.errors import KlammError
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.options import ToolParser
from klamm_tools.kafka_cli.output import say, say_lines

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

BROKER_TIMEOUT_S = 5.0
"""The timeout for one broker, so that a paused broker does not hide the others."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = ToolParser(
        "kafka-broker-api-versions", "This tool helps to retrieve broker version information."
    )
    parser.add_connection()
    options = parser.parse(arguments)
    parser.require(options, "bootstrap-server")
    command.run_with_client(options, print_versions)
    return 0


async def print_versions(client: "KafkaClient") -> None:
    """Print the versions of each broker, or why it does not tell them."""
    import asyncio

    from klamm.protocol.messages.api_versions import ApiVersionsRequest
    from klamm_tools.admin_client.kafka_client import check

    for broker in sorted((await client.metadata([])).brokers, key=lambda node: node.node_id):
        node = (
            f"{broker.host}:{broker.port} (id: {broker.node_id} rack: {broker.rack or 'null'} "
            "isFenced: false)"
        )
        request = ApiVersionsRequest(client_software_name="klamm", client_software_version="1")
        try:
            async with asyncio.timeout(BROKER_TIMEOUT_S):
                response = await client.send((broker.host, broker.port), request)
            check(response)
        except TimeoutError:
            say(f"{node} -> ERROR: no response within {BROKER_TIMEOUT_S:g} s")
            continue
        except KlammError as error:
            say(f"{node} -> ERROR: {command.text_of(error)}")
            continue
        supported = [(api.api_key, api.min_version, api.max_version) for api in response.api_keys]
        say(f"{node} -> (")
        say_lines("\t" + ",\n\t".join(describe(supported)) + "\n)")


def describe(supported: Iterable[tuple[int, int, int]]) -> list[str]:
    """Compare a broker with Apache Kafka's clients, API by API.

    Args:
        supported: The broker's APIs: key, first and last version.
    """
    text = Path(__file__).with_name("api_versions.tsv").read_text()
    cells = [line.split("\t") for line in text.splitlines() if not line.startswith("#")]
    client_versions = {int(key): (name, int(first), int(last)) for key, name, first, last in cells}
    lines = {key: f"{name}({key}): UNSUPPORTED" for key, (name, _, _) in client_versions.items()}
    for key, first, last in supported:
        versions = str(first) if first == last else f"{first} to {last}"
        if key not in client_versions:
            lines[key] = f"UNKNOWN({key}): {versions}"
            continue
        name, oldest, latest = client_versions[key]
        if latest < first:
            usable = "unusable: node too new"
        elif last < oldest:
            usable = "unusable: node too old"
        else:
            usable = f"usable: {min(latest, last)}"
        lines[key] = f"{name}({key}): {versions} [{usable}]"
    return [line for _, line in sorted(lines.items())]
