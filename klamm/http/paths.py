"""Lets a segment of a path contain `/`, written as `%2F`, as the id of a group may.

The server decodes the whole path before a route is chosen, so `a%2Fb` would be two segments.
"""

from typing import Annotated
from urllib.parse import unquote

from pydantic import AfterValidator
from starlette.types import ASGIApp, Receive, Scope, Send

# Older versions of pydantic refuse a function that has more parameters.
GroupId = Annotated[str, AfterValidator(lambda segment: unquote(segment))]
"""The type of a path parameter that may contain `/` and `%`."""


class KeepSegments:
    """Middleware that leaves `/` and `%` within segments encoded, until `GroupId` decodes them."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            segments = map(unquote, scope["raw_path"].split(b"/"))
            path = "/".join(part.replace("%", "%25").replace("/", "%2F") for part in segments)
            scope = {**scope, "path": path}
        await self._app(scope, receive, send)
