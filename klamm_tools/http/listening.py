"""Opens the HTTP port without importing the web framework, which is slow to load."""

import contextlib
import os
import secrets
import socket
from dataclasses import dataclass, replace
from ipaddress import ip_address

from klamm.common.errors import StartError

LOCAL = ("localhost", "127.0.0.1", "::1")
"""Host names for clients on this machine."""

PORT = 9099
TOKEN_VARIABLE = "KLAMM_HTTP_TOKEN"  # noqa: S105 - its name


@dataclass(frozen=True, slots=True)
class HttpListener:
    socket: socket.socket
    token: str | None
    """The token that requests must send, or None."""
    is_token_made_up: bool = False
    """Such a token only keeps other users of this machine out. It opens nothing to other machines,
    because nobody has chosen that."""

    def with_token(self) -> "HttpListener":
        """Make up a token if there is none. The server of a secured cluster needs one."""
        if self.token is not None:
            return self
        return replace(self, token=secrets.token_urlsafe(), is_token_made_up=True)

    @property
    def is_for_other_machines(self) -> bool:
        """Whether the user has set a token, so that any host name may be used."""
        return self.token is not None and not self.is_token_made_up

    @property
    def is_read_only(self) -> bool:
        """Whether changes are refused, because other machines can connect without a token."""
        return not self.is_for_other_machines and self.socket.getsockname()[0] not in LOCAL

    @property
    def url(self) -> str:
        host, port, *_ = self.socket.getsockname()
        if ip_address(host).is_unspecified:  # Without a token, that host name would be rejected.
            host = "::1" if ":" in host else "127.0.0.1"
        query = f"?token={self.token}" if self.is_token_made_up else ""
        return f"http://{f'[{host}]' if ':' in host else host}:{port}/{query}"


def listen(
    host: str = LOCAL[1], port: int | None = None, *, allow_read_only: bool = False
) -> HttpListener:
    """Open the listening socket.

    Args:
        host: The address to listen on.
        port: 0 stands for any free port; None for `PORT`, or any free one if that is in use.
        allow_read_only: If other machines can connect and there is no token, open a port that
            refuses all changes instead of raising an error.

    Raises:
        StartError: The address cannot be used, or other machines could connect without a token.
    """
    token = os.environ.get(TOKEN_VARIABLE) or None
    if token is None and host not in LOCAL and not allow_read_only:
        raise StartError(
            f"Other machines can connect to {host}. Set {TOKEN_VARIABLE} to a token that HTTP "
            "requests must present."
        )
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if port is None:
        with contextlib.suppress(OSError):
            return HttpListener(socket.create_server((host, PORT), family=family), token)
    try:
        return HttpListener(socket.create_server((host, port or 0), family=family), token)
    except OSError as error:
        why = f"Cannot listen on {host}:{port or 0} for HTTP: {error.strerror}. Use another port."
        raise StartError(why) from error
