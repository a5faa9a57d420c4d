"""Real listeners whose handlers are defined by a test."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from broker.api.declaration import Api
from broker.api.served import APIS
from broker.listener.dispatch import Dispatcher
from broker.listener.listeners import Listeners
from broker.long_work import LongWork
from broker.quotas.clients import ClientQuotas
from broker.quotas.connections import ConnectionQuotas
from klamm.common.clock import SystemClock
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import EMPTY
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from klamm.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from klamm.protocol.messages.sasl_handshake import SaslHandshakeRequest
from tests.unit.broker.api.one_broker import RawClient

COORDINATOR = ApiKey.FIND_COORDINATOR
VERSION = 1

SASL_KEYS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl_enabled_mechanisms": "PLAIN",
    "sasl_jaas_config": 'x.Y required username="me" password="m" user_alice="secret";',
    "sasl_server_max_receive_size": "10000",
    "connection_failed_authentication_delay_ms": "0",
}


class DelayedHandler:
    """A handler whose responses are sent when the test says so."""

    def __init__(self) -> None:
        self.waiting: dict[str, asyncio.Future[FindCoordinatorResponse]] = {}
        self.seen: list[str] = []
        self.asked = asyncio.Event()

    def handle(self, services: Any, context: Any, request: FindCoordinatorRequest) -> Any:
        self.seen.append(request.key)
        self.asked.set()
        if not request.key.startswith("later"):
            return answer(request.key)
        future = asyncio.get_running_loop().create_future()
        self.waiting[request.key] = future
        return future

    def answer(self, key: str) -> None:
        self.waiting[key].set_result(answer(key))


def answer(key: str) -> FindCoordinatorResponse:
    return FindCoordinatorResponse(host=key)


def ask(key: str) -> FindCoordinatorRequest:
    return FindCoordinatorRequest(key=key)


@asynccontextmanager
async def listening(
    handlers: Mapping[ApiKey, Callable[..., Any]],
    quotas: ClientQuotas | None = None,
    connections: ConnectionQuotas | None = None,
    /,
    **keys: str,
) -> AsyncIterator[Listeners]:
    config = BrokerConfig.for_tests(**keys)
    apis: dict[int, Api] = {
        key: replace(APIS[key], handle=handle) for key, handle in handlers.items()
    }
    apis[ApiKey.API_VERSIONS] = APIS[ApiKey.API_VERSIONS]
    listeners = Listeners(config, connections)
    await listeners.bind()
    services: Any = SimpleNamespace(
        config=config,
        image=EMPTY,
        quotas=quotas or ClientQuotas(),
        clock=SystemClock(),
        long_work=LongWork(),
    )
    await listeners.serve(Dispatcher(apis, services))
    try:
        yield listeners
    finally:
        await listeners.stop(timeout_ms=100)


async def connect(listeners: Listeners, listener: str = "PLAINTEXT") -> RawClient:
    return await RawClient.connect(listeners.ports[listener])


async def hosts(client: RawClient, count: int) -> list[str]:
    """The next `count` responses of `DelayedHandler`, in the order in which they arrive."""
    found = []
    for _ in range(count):
        frame = memoryview(await client.receive())
        _, body = header.read_response_header(COORDINATOR, VERSION, frame)
        found.append(codec.decode_response(COORDINATOR, VERSION, body).host)
    return found


async def log_in(client: RawClient, password: bytes) -> int:
    """Returns the error code."""
    chosen = await client.ask(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
    assert chosen.error_code == 0
    message = SaslAuthenticateRequest(auth_bytes=b"\0alice\0" + password)
    answer = await client.ask(ApiKey.SASL_AUTHENTICATE, 2, message)
    return int(answer.error_code)
