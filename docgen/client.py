"""Generates docs/reference/client.md from the docstrings of `klamm.client` and the proto files."""

import inspect
from collections.abc import Callable

from pydantic.alias_generators import to_snake

from docgen import docstrings, messages
from klamm import client
from klamm.v1 import admin_pb2, metadata_pb2

_HEAD = """\
# The Python client and the gRPC messages

This page describes `klamm.client`, and the [messages](#messages) of the two public gRPC services.
For examples, see [Watch and query the metadata](../how-to/watch-the-metadata.md). For consistency
levels, limits and permissions, see [gRPC services](grpc.md).

Use the client in an `async with connect(…) as controllers:` block. Its methods are coroutines or
async generators. `timeout_ms` covers the whole call, including retries. The client retries queries,
and changes that certainly did not happen, but in general not a change whose outcome is unknown. A
call that is described as *safe to repeat* cannot undo someone else's change if you send it again
after a `CommitUnknownError`; see [conditional changes](grpc.md#conditional-changes).

Each message names the module that defines it, as in `from klamm.v1 import admin_pb2`. The members
of `klamm.client.ErrorCode` have no `ERROR_CODE_` prefix.

[Connections](#connections-and-helpers) · [Queries and watches](#queries-and-watches) ·
[Changes](#changes) · [Exceptions](#exceptions) · [Messages](#messages)

This page is generated from `klamm` and `proto/klamm/v1` by `make docs`.
"""

_HELPERS: tuple[Callable[..., object], ...] = (
    client.connect,
    client.ControllerClient.identify,
    client.ControllerClient.close,
    client.pages,
    client.check_items,
)

_SERVICES = {
    "Queries and watches": metadata_pb2.DESCRIPTOR.services_by_name["MetadataService"],
    "Changes": admin_pb2.DESCRIPTOR.services_by_name["AdminService"],
}


def reference_markdown() -> str:
    """The page as Markdown."""
    parts = [_HEAD, "## Connections and helpers\n", *map(_function, _HELPERS)]
    used = []
    for title, service in _SERVICES.items():
        parts.append(f"## {title}\n")
        for call in service.methods:
            request = messages.link(call.input_type.name)
            response = messages.link(call.output_type.name)
            parts.append(_function(getattr(client.ControllerClient, to_snake(call.name))))
            parts.append(f"gRPC: `{service.name}/{call.name}`, from {request} to {response}.\n")
            used += [call.input_type, call.output_type]

    parts += ["## Exceptions\n", _exceptions(), "## Messages\n", messages.markdown(used)]
    return "\n".join(parts)


def _function(function: Callable[..., object]) -> str:
    name = function.__name__
    signature = f"{function.__qualname__}{docstrings.parameters(function)}"
    return f"### `{name}`\n\n`{signature}`\n\n{docstrings.markdown(function)}"


def _exceptions() -> str:
    rows = ["| exception | subclass of | meaning |", "|---|---|---|"]
    for name in client.__all__:
        exported = getattr(client, name)
        if inspect.isclass(exported) and issubclass(exported, Exception):
            meaning = " ".join(docstrings.markdown(exported).split())
            rows.append(f"| `{name}` | `{exported.__bases__[0].__name__}` | {meaning} |")
    return "\n".join(rows) + "\n"
