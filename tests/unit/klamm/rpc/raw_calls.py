"""Calls of gRPC whose requests and responses are bytes. A channel makes them if it gets no
serializers, but then mypy cannot tell the types."""

from __future__ import annotations  # The classes of grpcio 1.62 are not generic.

from grpc import aio


def unary_unary(channel: aio.Channel, path: str) -> aio.UnaryUnaryMultiCallable[bytes, bytes]:
    return channel.unary_unary(path)


def unary_stream(channel: aio.Channel, path: str) -> aio.UnaryStreamMultiCallable[bytes, bytes]:
    return channel.unary_stream(path)


def stream_stream(channel: aio.Channel, path: str) -> aio.StreamStreamMultiCallable[bytes, bytes]:
    return channel.stream_stream(path)
