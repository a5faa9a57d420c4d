"""Checks whether servers listen at the given addresses, and accept the security settings.

librdkafka does not report such problems. It retries until its timeout.
"""

import asyncio
import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from itertools import takewhile

from klamm.common.errors import (
    CommandError,
    ErrorCode,
    KlammError,
    TimeoutCause,
    UnreachableError,
    timeout_causes,
)
from klamm.common.formatting import join_names
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.config.client import bootstrap_addresses
from klamm.config.listeners import format_address, parse_address
from klamm.config.security import PLAIN_TEXT, LinkSecurity
from klamm.net import lookups
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.messages.describe_quorum import (
    DescribeQuorumResponse,
)
from klamm.protocol.messages.metadata import MetadataRequest
from klamm_tools.admin_client.kafka_client import DESCRIBE_QUORUM, KafkaClient, check

LISTEN_S = 1.0
"""How long a port may refuse connections. A container may still be starting."""

TIMEOUT_S = 1.0
"""The timeout of one attempt."""

QUORUM_TIMEOUT_S = 7.0
"""Longer than a broker waits for an election before it responds to DescribeQuorum."""

_REQUEST_TIMEOUT_MS = round(TIMEOUT_S * 1_000) + 1_000
"""Longer, so that TIMEOUT_S applies."""

_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
"""The start of an HTTP/2 connection without settings (RFC 9113, 3.4). To a broker, it looks like an
oversized request."""

_FRAME_HEADER_BYTES = 9
_SETTINGS_FRAME_TYPE = b"\4"


def connection_error(address: str) -> str | None:
    """Why clients cannot connect to this address; None if they can."""

    def connect() -> None:
        # This timeout does not limit the lookup of the host.
        socket.create_connection(parse_address(address), TIMEOUT_S).close()

    try:
        lookups.in_thread(connect).result(2 * TIMEOUT_S)
    except socket.gaierror:
        return "unknown host"
    except TimeoutError:
        return "no response"
    except OSError as error:
        return (error.strerror or str(error)).lower()
    return None


def controllers_of(
    bootstrap_servers: str, timeout_s: float, security: LinkSecurity = PLAIN_TEXT
) -> tuple[tuple[str, ...], Identity]:
    """The advertised host:port of these brokers' controllers, and the identity of their cluster.

    Raises:
        UnreachableError: No broker responds, the quorum has no leader, or none of the controllers
            can be reached.
        ApiError: The brokers refuse the user, or have no controllers.
    """

    async def work(client: KafkaClient) -> tuple[DescribeQuorumResponse, Identity]:
        response = await client.any(DESCRIBE_QUORUM)
        _check_has_leader(response)
        check(response)
        return response, client.identity

    try:
        response, identity = KafkaClient.run(
            bootstrap_servers, timeout_s, security, work, identity=ANY_CLUSTER
        )
    except UnreachableError:
        first = format_address(*bootstrap_addresses(bootstrap_servers)[0])
        lookups.run(_check_not_controller(security, first))
        raise
    listeners = [node.listeners[0] for node in response.nodes if node.listeners]
    addresses = tuple(format_address(listener.host, listener.port) for listener in listeners)
    errors = list(takewhile(bool, map(connection_error, addresses)))
    if len(errors) == len(addresses):
        details = ", ".join(map("{} ({})".format, addresses, errors))
        raise UnreachableError(
            f"Cannot reach the controllers of these brokers: {details}. If they run "
            "in containers, set --controller HOST:PORT,… with their published ports."
        )
    return addresses, identity


async def check_quorum(security: LinkSecurity, bootstrap_servers: str) -> None:
    """Check that a broker can find an active controller. All other errors are ignored, because the
    user may not be allowed to describe the quorum.

    Raises:
        UnreachableError: The broker finds none. The message is the broker's.
    """
    with closing(KafkaClient(bootstrap_servers, QUORUM_TIMEOUT_S, security)) as client:
        try:
            response = await client.any(DESCRIBE_QUORUM)
        except KlammError:
            return
    _check_has_leader(response)


def _check_has_leader(response: DescribeQuorumResponse) -> None:
    if response.error_code != ErrorCode.REQUEST_TIMED_OUT or not response.error_message:
        return
    why = response.error_message
    if TimeoutCause.NO_MAJORITY not in timeout_causes(why):
        why = f"The broker cannot reach a controller that has a majority: {why}"
    raise UnreachableError(why)


async def check_listening(addresses: Sequence[str]) -> None:
    """Fail early if nothing is listening, rather than after a long timeout.

    Raises:
        UnreachableError: No address accepts connections.
    """
    deadline_s = time.monotonic() + LISTEN_S
    while True:
        failures = await asyncio.gather(*map(_connect_failure, addresses))
        if not all(failures):
            return
        if time.monotonic() >= deadline_s:
            by_failure: dict[str | None, list[str]] = {}
            for address, failure in zip(addresses, failures, strict=True):
                by_failure.setdefault(failure, []).append(address)
            raise UnreachableError(
                " ".join(f"{failure} {join_names(group)}." for failure, group in by_failure.items())
            )
        await asyncio.sleep(LISTEN_S / 10)


async def _connect_failure(address: str) -> str | None:
    """Try to connect, and describe a failure with the words that precede the address.

    Returns None if the connection succeeds, or if the failure may be temporary.
    """
    host, port = parse_address(address)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            _, writer = await asyncio.open_connection(host, port)
        writer.close()
    except ConnectionRefusedError:
        return "Nothing is listening on"
    except socket.gaierror:
        return "Cannot resolve"
    except (OSError, TimeoutError):
        return None
    return None


async def check_controllers(addresses: Sequence[str]) -> None:
    """Check that these are addresses of controllers, which use gRPC. Ignores those that do not
    respond.

    Raises:
        UnreachableError: All of them belong to brokers.
    """
    for address in addresses:
        if await _is_grpc_server(address) is not False:
            return
        try:
            await _probe(PLAIN_TEXT, address)
        except (OSError, TimeoutError):
            return
    raise UnreachableError(
        f"{addresses[0]} is the address of a broker. Use --bootstrap-server, or the address of a "
        "controller."
    )


async def _is_grpc_server(address: str) -> bool | None:
    """Whether an HTTP/2 server responds; None if nothing responds."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*parse_address(address))
            try:
                writer.write(_HTTP2_PREFACE)
                head = await reader.read(_FRAME_HEADER_BYTES)
            finally:
                writer.close()
    except ConnectionResetError:
        return False
    except (OSError, TimeoutError):
        return None
    return head[3:4] == _SETTINGS_FRAME_TYPE


async def check_access(security: LinkSecurity, addresses: Sequence[str]) -> None:
    """Check that brokers accept these security settings. Ignores those that do not respond.

    Raises:
        CommandError: The user or the password is wrong.
        UnreachableError: The security protocol is wrong, or these are controllers.
    """
    failures: dict[str, OSError] = {}
    for address in (
        *addresses,
        *addresses,
    ):  # Tried twice, because a broker that is stopping closes connections, too.
        try:
            await _probe(security, address)
        except PermissionError as error:
            raise CommandError(f"{address}: {str(error).rstrip('.')}.") from error
        except (ConnectionRefusedError, socket.gaierror, TimeoutError):
            failures.pop(address, None)
        except OSError as error:
            failures[address] = error
        else:
            return
    for address, failure in failures.items():
        await _check_not_controller(security, address)
        raise UnreachableError(_describe_mismatch(address, security, failure)) from failure


async def _check_not_controller(security: LinkSecurity, address: str) -> None:
    """Check that an address where no broker responds does not belong to a controller.

    Raises:
        UnreachableError: It does.
    """
    if security.tls is None and await _is_grpc_server(address):
        raise UnreachableError(
            f"{address} is the address of a controller. Use --controller, or the address of a "
            "broker."
        )


async def _probe(security: LinkSecurity, address: str) -> None:
    """Send a request that requires authentication.

    Raises:
        OSError, TimeoutError.
    """
    async with asyncio.timeout(TIMEOUT_S):
        link = await KafkaLink.connect(
            "klamm-cli", *parse_address(address), _REQUEST_TIMEOUT_MS, security
        )
        try:
            # In version 0, an empty list would stand for all topics.
            await link.send(1, MetadataRequest(topics=[]), _REQUEST_TIMEOUT_MS)
        finally:
            link.close()


def _describe_mismatch(address: str, security: LinkSecurity, error: OSError) -> str:
    if security.tls is None and security.login is None:
        return f"{address} requires TLS or a password: pass --command-config FILE."
    if isinstance(error, ssl.SSLCertVerificationError):
        why = error.verify_message.removesuffix(".")
        return f"The certificate of {address} is not trusted: {why}."
    return (
        f"{address} closed the connection. Check whether it uses "
        f"security.protocol={security.protocol}."
    )
