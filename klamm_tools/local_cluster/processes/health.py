"""Asks a node whether it is ready, with a GET of /readyz. Uses no HTTP library, to start faster."""

import asyncio
import json
import ssl

from klamm.common.not_ready import NotReady, WaitReason

RESPONSE_BYTES_MAX = 65_536
TIMEOUT_S = 1.0
NO_RESPONSE = (NotReady("it is not responding"),)


async def not_ready(
    host: str, port: int, tls: ssl.SSLContext | None = None
) -> tuple[NotReady, ...]:
    """Return the reasons why the node is not ready, if any. Without `tls`, it asks in plain
    text."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return _reasons(await _get(host, port, "/readyz?format=json", tls))
    except (OSError, TimeoutError):
        return NO_RESPONSE
    except ValueError:
        return (NotReady("its response is not from a Klamm node"),)


async def _get(host: str, port: int, target: str, tls: ssl.SSLContext | None) -> bytes:
    reader, writer = await asyncio.open_connection(host, port, ssl=tls)
    try:
        writer.write(f"GET {target} HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n".encode())
        await writer.drain()
        response = await reader.read(RESPONSE_BYTES_MAX)
        while chunk := await reader.read(RESPONSE_BYTES_MAX):
            response += chunk
            if len(response) > RESPONSE_BYTES_MAX:
                raise ValueError("the response is too long")
    finally:
        writer.close()
    return response.partition(b"\r\n\r\n")[2]


def _reasons(body: bytes) -> tuple[NotReady, ...]:
    response = json.loads(body)
    if not isinstance(response, dict) or not isinstance(response.get("reasons"), list):
        raise ValueError("not a valid /readyz response")
    # The tests of upgrades start nodes that send no codes.
    codes = response.get("waits_for") or [WaitReason.OTHER] * len(response["reasons"])
    return tuple(
        NotReady(str(text), WaitReason(code))
        for text, code in zip(response["reasons"], codes, strict=True)
    )
