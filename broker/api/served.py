"""Collects the API declarations from all handler modules in this package."""

from collections.abc import Mapping
from importlib import import_module
from pkgutil import iter_modules

import broker.api
from broker.api.authorization import with_authorization
from broker.api.declaration import Api
from klamm.security.acls import Authorizer

_MODULES = [
    import_module(f"broker.api.{file.name}")
    for file in iter_modules(broker.api.__path__)
    if file.name != "served"
]

APIS: Mapping[int, Api] = {api.key: api for file in _MODULES for api in getattr(file, "APIS", ())}


def apis(authorizer: Authorizer | None = None) -> dict[int, Api]:
    """All APIs by their keys. With an `authorizer`, handlers check ACLs first."""
    if authorizer is None:
        return dict(APIS)
    return {key: with_authorization(api, authorizer) for key, api in APIS.items()}
