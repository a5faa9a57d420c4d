"""Decides which HTTP requests are allowed.

If a token is configured, every request must send it as `Authorization: Bearer TOKEN`. A browser can
instead visit `/?token=TOKEN` to get a cookie. A secured cluster always has a token. If that one is
made up, the following rules apply as well.

Without a token, the main threat is a malicious web page open in a local browser. Cross-origin
requests, and requests for unknown host names (DNS rebinding), are therefore rejected. That does not
stop other programs, which can send any headers. So if the port has no token and is reachable from
other machines, it allows only GET and HEAD, and routes must never change anything on those methods.
"""

import re
from secrets import compare_digest
from typing import NamedTuple

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from klamm_tools.http.listening import LOCAL, TOKEN_VARIABLE

COOKIE = "klamm_token"

ON_ALLOWED = "klamm.on_allowed"
"""The key, in a request's scope, of a function to call if the request is allowed."""

SAFE_METHODS = ("GET", "HEAD")

_PORT = re.compile(r":([0-9]{1,5})$")


class Access(NamedTuple):
    token: str | None
    """The token that requests need, or None."""
    is_read_only: bool = False
    """Refuse requests that could change something."""
    allows_any_host_name: bool = False


def refusal(request: Request, access: Access) -> tuple[int, str] | None:
    """The status and the reason if the request is not allowed, otherwise None. Its body is not
    read."""
    # Not `request.url`: it has the server's own address if Starlette cannot parse the header.
    host = request.headers.get("host", "").lower()
    origin = request.headers.get("origin")
    if origin is not None and origin != f"{request.scope['scheme']}://{host}":
        return 403, f"requests from {origin} are not allowed"
    if access.is_read_only and request.method not in SAFE_METHODS:
        return 403, f"this port is read-only because {TOKEN_VARIABLE} is not set"
    name = _PORT.sub("", host).removeprefix("[").removesuffix("]")
    if name not in LOCAL and not access.allows_any_host_name:
        return 421, f"{name!r} is not a host name of this machine"
    if access.token is None or _has_token(request, access.token):
        return None
    return 401, (
        "the header `Authorization: Bearer TOKEN` is required; the token is the one in "
        f"{TOKEN_VARIABLE}, or else in the address that the server printed when it started"
    )


def _has_token(request: Request, token: str) -> bool:
    """Any of the three places will do, since the cookie may be from an earlier server."""
    scheme, _, bearer = request.headers.get("authorization", "").partition(" ")
    sent = (
        bearer if scheme.lower() == "bearer" else "",
        request.cookies.get(_cookie_name(request), ""),
        request.query_params.get("token", ""),
    )
    return any(compare_digest(text.encode(), token.encode()) for text in sent)


def _cookie_name(request: Request) -> str:
    """Browsers share cookies among the ports of a host, and each console has its own token."""
    port = _PORT.search(request.headers.get("host", ""))
    return f"{COOKIE}_{port[1]}" if port else COOKIE


class AccessMiddleware:
    """Answers requests that are not allowed."""

    def __init__(self, app: ASGIApp, access: Access) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            refused = refusal(Request(scope), self._access)
            if refused is not None:
                await JSONResponse({"detail": refused[1]}, refused[0])(scope, receive, send)
                return
            if ON_ALLOWED in scope:
                scope[ON_ALLOWED]()
        await self._app(scope, receive, send)


def remember_token(request: Request, response: Response) -> None:
    """Set a cookie with the token that was in the URL."""
    if token := request.query_params.get("token"):
        response.set_cookie(_cookie_name(request), token, httponly=True, samesite="strict")
