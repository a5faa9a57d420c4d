"""Allows any group id as a path segment.

The server normally decodes the path before routing, which would split `a%2Fb` into two segments.
Browsers and other clients resolve the segments `.` and `..` even if they are encoded, and an empty
one matches no route. These three ids are therefore written after an `=` that is not encoded.
"""

from typing import Annotated
from urllib.parse import quote, unquote

from pydantic import AfterValidator
from starlette.types import ASGIApp, Receive, Scope, Send

_SPECIAL_IDS = ("", ".", "..")
_ESCAPED = {f"={name}".encode() for name in _SPECIAL_IDS}

# Older versions of pydantic reject a function with more parameters.
GroupId = Annotated[str, AfterValidator(lambda segment: unquote(segment.removeprefix("%=")))]
"""The type of a path parameter that may contain `/` and `%`."""


def segment_of(name: str) -> str:
    """The path segment for a name. `static/group.js` has the same rule."""
    return f"={name}" if name in _SPECIAL_IDS else quote(name, safe="")


def _routed(segment: bytes) -> str:
    if segment in _ESCAPED:  # No other result has "%=" in it.
        return f"%{segment.decode()}"
    return unquote(segment).replace("%", "%25").replace("/", "%2F")


class KeepSegments:
    """Middleware that leaves `/` and `%` within segments encoded, until `GroupId` decodes them."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = "/".join(map(_routed, scope["raw_path"].split(b"/")))
            scope = {**scope, "path": path}
        await self._app(scope, receive, send)
