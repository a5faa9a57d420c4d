"""Emulates the commands from other images that health checks and init containers call.

    cub zk-ready HOST:PORT,… TIMEOUT_S           waits until a server in ZooKeeper's place serves
    cub kafka-ready -b HOST:PORT N TIMEOUT_S     waits until the cluster has N brokers
    zkServer.sh status                           prints the mode of this container's server

Each returns 0 if the check succeeds, and raises a KlammError if not.
"""

import argparse
import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from klamm.common.errors import UnreachableError
from klamm.config.client import client_security
from klamm.config.load import read_text
from klamm.config.security import PLAIN_TEXT
from klamm.config.sources import ConfigEntry
from klamm_tools.container import zookeeper_client
from klamm_tools.container.plan import zookeeper_addresses


def cub(argv: Sequence[str]) -> int:
    """Two checks of Confluent's `cub`. Exits with status 2 if `argv` is invalid."""
    parser = argparse.ArgumentParser("cub", epilog="Example: cub kafka-ready -b kafka:9092 1 30")
    checks = parser.add_subparsers(dest="check", required=True)
    zookeeper = checks.add_parser(
        "zk-ready", help="wait for the controller that replaces ZooKeeper"
    )
    zookeeper.add_argument("connect", help="HOST:PORT,…")
    kafka = checks.add_parser("kafka-ready", help="wait for brokers")
    kafka.add_argument("brokers", type=int, help="how many")
    kafka.add_argument("-b", "--bootstrap_broker_list", required=True, help="HOST:PORT,…")
    kafka.add_argument(
        "-c", "--config", type=Path, help="a file with the client's security settings"
    )
    for check in (zookeeper, kafka):
        check.add_argument("timeout", type=float, help="in seconds")
    options = parser.parse_args(argv)
    if options.check == "zk-ready":
        asyncio.run(_wait_for_zookeeper(options.connect, options.timeout))
    else:
        servers = options.bootstrap_broker_list
        asyncio.run(_wait_for_brokers(servers, options.config, options.brokers, options.timeout))
    return 0


async def _wait_for_zookeeper(connect: str, timeout_s: float) -> None:
    addresses = zookeeper_addresses(ConfigEntry("zookeeper.connect", connect, "cub zk-ready"))
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                for host, port in addresses:
                    if b"Mode: " in await zookeeper_client.send(host, port, b"srvr"):
                        return
                await asyncio.sleep(zookeeper_client.RETRY_S)
    raise UnreachableError(f"Nothing responded at {connect} within {timeout_s:g} s.")


async def _wait_for_brokers(
    servers: str, file: Path | None, expected: int, timeout_s: float
) -> None:
    from klamm_tools.admin_client.kafka_client import KafkaClient

    async def wait(client: KafkaClient) -> None:
        while (broker_count := len(await client.brokers())) < expected:
            client.retry_reason = f"the cluster has {broker_count} of {expected} brokers"
            await asyncio.sleep(zookeeper_client.RETRY_S)

    security = PLAIN_TEXT if file is None else client_security(file.name, read_text(file))
    addresses = ",".join(server.rpartition("://")[2] for server in servers.split(","))
    await KafkaClient.call(addresses, timeout_s, security, wait, on_unreachable=lambda _: None)


def status(port: int) -> int:
    """`zkServer.sh status`, for the server with this client port."""
    response = asyncio.run(zookeeper_client.send("localhost", port, b"srvr")).decode(
        errors="replace"
    )
    if "Mode: " not in response:
        raise UnreachableError("Error contacting service. It is probably not running.")
    print(response[response.index("Mode: ") :], end="")  # noqa: T201 - the program's output
    return 0
