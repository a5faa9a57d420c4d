"""Decides which HTTP requests are allowed.

If a token is configured, every request must send it as `Authorization: Bearer TOKEN`. A browser can
instead visit `/?token=TOKEN` to get a cookie.

Without a token, the main threat is a malicious web page open in a local browser. Cross-origin
requests, and requests for unknown host names (DNS rebinding), are therefore rejected. That does not
stop other programs, which can send any headers. So if the port has no token and is reachable from
other machines, it allows only GET and HEAD, and routes must never change anything on those methods.
"""

import re
from secrets import compare_digest

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from klamm_tools.http.listening import LOCAL, TOKEN_VARIABLE

COOKIE = "klamm_token"

ON_ALLOWED = "klamm.on_allowed"
"""The key, in a request's scope, of a function to call if the request is allowed."""

SAFE_METHODS = ("GET", "HEAD")


def refusal(request: Request, token: str | None, *, is_read_only: bool) -> tuple[int, str] | None:
    """The status and the reason if the request is not allowed, otherwise None.

    Args:
        request: Its body is not read.
        token: The token that requests need, or None.
        is_read_only: Refuse requests that could change something.
    """
    # Not `request.url`: it has the server's own address if Starlette cannot parse the header.
    host = request.headers.get("host", "").lower()
    origin = request.headers.get("origin")
    if origin is not None and origin != f"{request.scope['scheme']}://{host}":
        return 403, f"requests from {origin} are not allowed"
    if is_read_only and request.method not in SAFE_METHODS:
        return 403, f"this port is read-only because {TOKEN_VARIABLE} is not set"
    if token is None:
        name = re.sub(r":[0-9]+$", "", host).removeprefix("[").removesuffix("]")
        return None if name in LOCAL else (421, f"{name!r} is not a host name of this machine")
    scheme, _, bearer = request.headers.get("authorization", "").partition(" ")
    sent_token = bearer if scheme.lower() == "bearer" else ""
    sent_token = (
        sent_token or request.cookies.get(COOKIE, "") or request.query_params.get("token", "")
    )
    if compare_digest(sent_token.encode(), token.encode()):
        return None
    return (
        401,
        f"the header `Authorization: Bearer` with the token from {TOKEN_VARIABLE} is required",
    )


class AccessMiddleware:
    """Answers requests that are not allowed."""

    def __init__(self, app: ASGIApp, token: str | None, *, is_read_only: bool) -> None:
        self._app = app
        self._token = token
        self._is_read_only = is_read_only

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            refused = refusal(Request(scope), self._token, is_read_only=self._is_read_only)
            if refused is not None:
                await JSONResponse({"detail": refused[1]}, refused[0])(scope, receive, send)
                return
            if ON_ALLOWED in scope:
                scope[ON_ALLOWED]()
        await self._app(scope, receive, send)


def remember_token(request: Request, response: Response) -> None:
    """Set a cookie with the token that was in the URL."""
    if token := request.query_params.get("token"):
        response.set_cookie(COOKIE, token, httponly=True, samesite="strict")
