"""Calls a handler by way of the codec, as a client with a certain version would."""

import inspect
from dataclasses import fields
from importlib import import_module
from typing import Any, get_args

from broker.api.context import Encoded, RequestContext
from broker.api.error_responses import error_response
from broker.api.served import APIS
from klamm.common.errors import ApiError
from klamm.protocol import codec
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
)
from tests.unit.broker.api.one_broker import OneBroker


def versions(key: ApiKey) -> range:
    return key.versions


def context_of(key: ApiKey, version: int, listener: str = "PLAINTEXT") -> RequestContext:
    return RequestContext(
        api_key=key,
        api_version=version,
        client_id="test",
        principal="User:ANONYMOUS",
        listener=listener,
        client_host="127.0.0.1",
    )


def message(key: ApiKey, values: dict[str, Any]) -> Any:
    """Convert dicts and lists to a request."""
    module = import_module(f"klamm.protocol.messages.{key.name.lower()}")

    def made(kind: type, given: dict[str, Any]) -> Any:
        return kind(**{name: _made(kind, name, value) for name, value in given.items()})

    def _made(kind: type, name: str, value: Any) -> Any:
        if not (isinstance(value, list) and value and isinstance(value[0], dict)):
            return value
        (field,) = (field for field in fields(kind) if field.name == name)
        inner: Any = field.type
        while args := get_args(inner):  # `list[X]`, `list[X] | None`
            inner = args[0]
        return [made(inner, row) for row in value]

    return made(vars(module)[f"{key.title}Request"], values)


async def ask(
    broker: OneBroker,
    key: ApiKey,
    request: object,
    version: int | None = None,
    listener: str = "PLAINTEXT",
) -> Any:
    """The decoded response. Fields that the version lacks have their defaults."""
    if version is None:
        version = key.max_version
    body = b"".join(codec.encode_request(key, version, request))
    context = context_of(key, version, listener)
    read = codec.decode_request(key, version, memoryview(bytearray(body)))
    try:
        APIS[key].check_limits(read)
        answer: Any = APIS[key].handle(broker.services, context, read)
        if inspect.isawaitable(answer):
            answer = await answer
    except ApiError as error:
        answer = error_response(key, version, read, error.code, error.message)
    is_written = isinstance(answer, Encoded)
    parts = answer.body if is_written else codec.encode_response(key, version, answer)
    return codec.decode_response(key, version, memoryview(b"".join(map(bytes, parts))))


async def describe_configs(
    one: OneBroker, kind: int, name: str, *keys: str, version: int | None = None
) -> Any:
    request = DescribeConfigsRequest(
        resources=[
            DescribeConfigsResource(
                resource_type=kind, resource_name=name, configuration_keys=list(keys) or None
            )
        ],
        include_synonyms=True,
        include_documentation=True,
    )
    (result,) = (await ask(one, ApiKey.DESCRIBE_CONFIGS, request, version)).results
    return result
