"""The gRPC services and their calls, from the descriptors of the protos.

A test that is about all calls takes them from here, so that it covers a new one by itself.
"""

import pkgutil
from importlib import import_module
from typing import Any

import klamm.v1

SERVICES: dict[str, Any] = {
    name: service
    for module in pkgutil.iter_modules(klamm.v1.__path__)
    if module.name.endswith("_pb2")
    for name, service in import_module(
        f"klamm.v1.{module.name}"
    ).DESCRIPTOR.services_by_name.items()
}
"""The descriptors of Klamm's own services, by their names, such as "AdminService"."""


def calls_of(*services: str) -> list[Any]:
    """The descriptors of the calls of these services; without an argument, of all."""
    return [call for name in services or SERVICES for call in SERVICES[name].methods]
