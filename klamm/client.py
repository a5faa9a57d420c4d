"""The Python client of the controllers' gRPC services; see docs/how-to/watch-the-metadata.md.

    async with connect("kafka-1:9093,kafka-2:9093,kafka-3:9093") as controllers:
        async for response in controllers.watch_partitions(["orders"]):
            ...

It is the client that brokers and the command `klamm` use. Requests and responses are the messages
of `klamm.v1`.
"""

from pathlib import Path

from klamm.common.config.client import client_security
from klamm.common.config.listeners import parse_address
from klamm.common.controller_client.client import ControllerClient
from klamm.common.controller_client.item_errors import ItemError, RefusedItemsError, check_items
from klamm.common.controller_client.paging import pages
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    DefiniteError,
    ErrorCode,
    HandshakeError,
    KlammError,
    NoMetadataError,
    NotControllerError,
    OverloadedError,
    RolledBackError,
    UnreachableError,
    WrongClusterError,
)
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.common.rpc.status import BadRequestError, CompactedError
from klamm.common.rpc.transport import Transport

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
    """A client for the running event loop. It connects at its first call, and must be closed.

    The client never changes its cluster. It avoids addresses that lead to another one, and raises
    WrongClusterError if only these respond.

    Args:
        controllers: `host:port` of the controllers, separated by commas. Name all of them, so that
            queries and watches go on if one fails; or name a load balancer in front of them.
        command_config: For TLS: a file with `security.protocol` and the ssl.* keys, as for Kafka's
            commands.
        cluster: The cluster that is meant; see `ControllerClient.identify`. By default, it is the
            first that responds. The other addresses then get 200 ms before the first change, which
            raises WrongClusterError if they disagree.

    Raises:
        ValueError: An address is not `host:port`.
        OSError, KlammError: The file cannot be read, or a key in it cannot be used.
    """
    addresses = [address.strip() for address in controllers.split(",")]
    for address in addresses:
        parse_address(address)
    tls = None
    if command_config is not None:
        tls = client_security(str(command_config), Path(command_config).read_text()).tls
    return ControllerClient(addresses, transport=Transport(tls), expected=cluster)
