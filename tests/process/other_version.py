"""Runs a node as if it had another version: `python other_version.py later controller FILE`.

    later     all its messages, records, small files and meta.properties have additional fields
    earlier   its messages lack all optional fields

This checks that later versions can add optional fields, which other versions ignore without any
effect on the state.
"""

import runpy
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from klamm_tools.local_cluster.processes.layout import NodeKind, NodeLayout
from klamm_tools.local_cluster.processes.node_process import python_module

PRESENT = "present"
LATER = "later"
EARLIER = "earlier"
VERSIONS = (PRESENT, LATER, EARLIER)
"""Versions that can be mixed at any time."""

UNKNOWN_FIELDS = b"\x98\x7d\x01" + b"\xa2\x7d\x05later"
"""Fields 2,003 and 2,004, which no message has: a varint and a string."""

FEATURE = "later.version"
"""A feature that this version supports up to level 1, and that is not finalized."""

MAY_BE_MISSING = ("preferred_successors", "log_is_empty", "log_start_offset")


def be_later() -> None:
    """Change the encoding of everything that is written from now on."""
    import controller.active.decisions
    import controller.quorum.control_records
    import controller.quorum.disk.bounds
    import controller.quorum.disk.quorum_state
    import klamm.directory
    from klamm.metadata import features

    features.MAX_LEVELS[FEATURE] = 1
    _send_more()

    def encode(real: Any) -> Any:
        def with_more(records: Any, cause: Any) -> Any:
            first, *others = (
                row._replace(value=row.value + UNKNOWN_FIELDS) for row in real(records, cause)
            )
            return (first._replace(headers=(*first.headers, ("later", b"1"))), *others)

        return lambda records, cause: with_more(records, cause) if records else ()

    _replace(controller.active.decisions, "encode", encode)
    _replace(
        controller.quorum.control_records,
        "_record",
        lambda real: lambda kind, value: real(kind, value + UNKNOWN_FIELDS),
    )
    for module in (controller.quorum.disk.bounds, controller.quorum.disk.quorum_state):
        _replace(
            module, "encode_json", lambda real: lambda fields: real({**fields, "later": {"a": [1]}})
        )
    _replace(
        klamm.directory,
        "encode_lines",
        lambda real: lambda text: real(text + b"later.key=1\n"),
    )


def _send_more() -> None:
    """Add unknown fields to all gRPC requests and responses."""
    from grpc.aio._channel import Channel

    from controller.server import interceptor

    def longer(serialize: Any) -> Any:
        return lambda message: serialize(message) + UNKNOWN_FIELDS

    def call(real: Any) -> Any:
        return lambda channel, method, request_serializer, *args, **more: real(
            channel, method, longer(request_serializer), *args, **more
        )

    def served(real: Any) -> Any:
        return lambda handler, *args: real(
            handler._replace(response_serializer=longer(handler.response_serializer)), *args
        )

    for name in ("unary_unary", "unary_stream", "stream_stream"):
        _replace(Channel, name, call)
    _replace(interceptor, "_with_check", served)


def be_earlier() -> None:
    """Change the encoding of everything that is sent from now on."""
    import controller.quorum.wire.peers
    import controller.quorum.wire.service

    def without(real: Any) -> Any:
        def shorter(*args: Any) -> Any:
            wire = real(*args)
            for name in MAY_BE_MISSING:
                if name in wire.DESCRIPTOR.fields_by_name:
                    wire.ClearField(name)
            return wire

        return shorter

    _replace(controller.quorum.wire.peers, "request_to_wire", without)
    _replace(controller.quorum.wire.service, "response_to_wire", without)


def _replace(where: Any, name: str, make: Callable[[Any], Any]) -> None:
    mock.patch.object(where, name, make(getattr(where, name))).start()


class Versions:
    """The version of each kind of node in a cluster."""

    def __init__(self) -> None:
        self.of = dict.fromkeys(NodeKind, PRESENT)

    def command(self, node: NodeLayout, properties: Path) -> Sequence[str]:
        version = self.of[node.kind]
        if version == PRESENT:
            return python_module(node, properties)
        return (sys.executable, __file__, version, node.kind.value, str(properties))


if __name__ == "__main__":
    version, module = sys.argv[1:3]
    del sys.argv[1:3]
    {LATER: be_later, EARLIER: be_earlier}[version]()
    sys.path[0] = ""  # Not this file's directory, as with -m.
    runpy.run_module(module, run_name="__main__", alter_sys=True)
