"""Allows an encoded slash (`%2F`) within a path segment, since group ids can contain slashes.

The server normally decodes the path before routing, which would split `a%2Fb` into two segments.
"""

from typing import Annotated
from urllib.parse import unquote

from pydantic import AfterValidator
from starlette.types import ASGIApp, Receive, Scope, Send

# Older versions of pydantic reject a function with more parameters.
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
