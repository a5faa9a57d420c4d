"""The messages of gRPC's error model, health checks and reflection, from `proto/standard`.

They use a private descriptor pool, to avoid conflicts if an application also imports Google's
packages for the same messages. docs/decisions/039-no-grpc-add-ons.md explains why Klamm does not
depend on those packages.
"""

from importlib.resources import files
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

POOL = descriptor_pool.DescriptorPool()

_COMPILED = (files("klamm.v1") / "standard.binpb").read_bytes()
for _file in descriptor_pb2.FileDescriptorSet.FromString(_COMPILED).file:
    POOL.AddSerializedFile(_file.SerializeToString())


def message_class(full_name: str) -> Any:
    """The class of a message, such as "google.rpc.Status".

    Raises:
        KeyError: There is none.
    """
    return message_factory.GetMessageClass(POOL.FindMessageTypeByName(full_name))
