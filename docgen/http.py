"""Generates docs/reference/http.md from the API's OpenAPI description."""

from typing import Any, cast

from fastapi import FastAPI

from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.http import rest
from klamm_tools.http.cluster_api import cluster_routes
from klamm_tools.http.history_api import history_routes
from klamm_tools.local_cluster.harness import Harness

_HEAD = """\
# The HTTP API

`klamm up --http` serves this API, together with the web console. [Test from any
language](../how-to/test-from-any-language.md) has examples. A running cluster serves the OpenAPI
specification at `/openapi.json`, from which clients can be generated.

Bodies are JSON. Errors have a `detail`. Status 504 means that a change may have been applied; any
other error status means that it was not.

The API accepts requests only from this machine, unless `--http-listen` specifies another address.
Then `KLAMM_HTTP_TOKEN` must be set, and requests need the header `Authorization: Bearer TOKEN`. In
a browser, open `/?token=TOKEN`. A secured cluster requires a token on this machine too. Unless
`KLAMM_HTTP_TOKEN` is set, it makes one up at each start, and prints it as part of the address.

This page is generated from `klamm_tools/http` by `make docs`.
"""

TITLES = {
    "nodes": "Nodes",
    "faults": "Faults",
    "cluster": "The cluster",
    "REST": "Topics, configs, groups and records",
}


def reference_markdown() -> str:
    """The page as Markdown."""
    app = FastAPI()
    app.include_router(cluster_routes(cast("Harness", None)))
    # Nobody calls these routes.
    app.include_router(history_routes(lambda: cast("ControllerApi", None), None))
    app.include_router(rest.routes)
    described = app.openapi()
    schemas = described["components"]["schemas"]
    sections: dict[str, list[str]] = {tag: [] for tag in TITLES}
    for path, operations in described["paths"].items():
        for method, operation in operations.items():
            text = _operation(method, path, operation, schemas)
            sections[operation["tags"][0]].append(text)
    parts = [f"## {title}\n\n" + "\n".join(sections[tag]) for tag, title in TITLES.items()]
    return "\n".join([_HEAD, *parts])


def _operation(method: str, path: str, operation: dict[str, Any], schemas: dict[str, Any]) -> str:
    """An operation with its fields."""
    lines = [f"### `{method.upper()} {path}`\n"]
    if "description" in operation:
        lines.append(" ".join(operation["description"].split()) + "\n")
    body = operation.get("requestBody", {}).get("content", {}).get("application/json", {})
    lines += _fields("Body", body.get("schema", {}), schemas)
    results = (result for status, result in operation["responses"].items() if status < "300")
    answer = next(results).get("content", {}).get("application/json", {}).get("schema", {})
    lines += _fields("Returns", answer, schemas)
    return "\n".join(lines)


def _fields(title: str, schema: dict[str, Any], schemas: dict[str, Any]) -> list[str]:
    is_list = schema.get("type") == "array"
    name = (schema.get("items", {}) if is_list else schema).get("$ref", "").rpartition("/")[2]
    if not name:
        return [f"{title} a list of strings.\n"] if is_list else []
    rows = [
        f"- `{field}`: {' '.join(found.get('description', '').split())}".removesuffix(": ")
        for field, found in schemas[name]["properties"].items()
    ]
    return [f"{title}{' a list of' if is_list else ''}:\n", *rows, ""]
