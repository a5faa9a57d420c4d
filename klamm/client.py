"""A Python client for the controllers' gRPC services; see docs/how-to/watch-the-metadata.md.

    async with connect("kafka-1:9093,kafka-2:9093,kafka-3:9093") as controllers:
        async for response in controllers.watch_partitions(["orders"]):
            ...

Brokers and the `klamm` command use the same client. Requests and responses are the protobuf
messages in `klamm.v1`.
"""

from pathlib import Path

from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    DefiniteError,
    ErrorCode,
    HandshakeError,
    IndefiniteError,
    KlammError,
    NoMetadataError,
    NotControllerError,
    OverloadedError,
    RolledBackError,
    UnreachableError,
    WrongClusterError,
)
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.common.text_files import read_text
from klamm.config.client import client_security
from klamm.config.listeners import parse_address
from klamm.controller_client.client import ControllerClient
from klamm.controller_client.item_errors import ItemError, RefusedItemsError, check_items
from klamm.controller_client.paging import pages
from klamm.rpc.status import BadRequestError, CompactedError
from klamm.rpc.transport import Transport

__all__ = [
    "ApiError",
    "BadRequestError",
    "CommitUnknownError",
    "CompactedError",
    "ControllerClient",
    "DefiniteError",
    "ErrorCode",
    "HandshakeError",
    "Identity",
    "IndefiniteError",
    "ItemError",
    "KlammError",
    "NoMetadataError",
    "NotControllerError",
    "OverloadedError",
    "RefusedItemsError",
    "RolledBackError",
    "UnreachableError",
    "WrongClusterError",
    "check_items",
    "connect",
    "pages",
]


def connect(
    controllers: str, command_config: str | Path | None = None, *, cluster: Identity = ANY_CLUSTER
) -> ControllerClient:
    """Create a client for the running event loop. It connects on first use, and must be closed.

    The client never switches clusters. It skips addresses that lead to a different cluster, and
    raises WrongClusterError if those are the only ones that respond.

    Args:
        controllers: Comma-separated `host:port` addresses. List every controller, or a load
            balancer in front of them, so that queries and watches survive a controller failure.
        command_config: For TLS, the path of a properties file with `security.protocol` and the
            `ssl.*` keys, as used by Kafka's command-line tools.
        cluster: The expected cluster; see `ControllerClient.identify`. The default is whichever
            cluster responds first. In that case, the first write gives the other addresses 200 ms
            to respond, and raises WrongClusterError if any belongs to a different cluster.

    Raises:
        ValueError: An address is not `host:port`.
        OSError, KlammError: The file cannot be read, or a key in it cannot be used.
    """
    addresses = [address.strip() for address in controllers.split(",")]
    for address in addresses:
        parse_address(address)
    tls = None
    if command_config is not None:
        tls = client_security(str(command_config), read_text(command_config)).tls
    return ControllerClient(addresses, transport=Transport(tls), expected=cluster)
