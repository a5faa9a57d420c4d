"""Who may use the HTTP port."""

import pytest
from starlette.requests import Request

from klamm.common.errors import StartError
from klamm_tools.http.access import Access, refusal
from klamm_tools.http.listening import TOKEN_VARIABLE, listen

SAME = "http://localhost:9099"


def status(token: str | Access | None, query: str = "", **headers: str) -> int | None:
    """The status with which such a request is refused; None if it is allowed."""
    named = {"host": "localhost:9099", **headers}
    request = Request(
        {
            "type": "http",
            "scheme": "http",
            "method": "POST",
            "path": "/api/reset",
            "query_string": query.encode(),
            "headers": [(name.encode(), text.encode()) for name, text in named.items()],
        }
    )
    refused = refusal(
        request, token if isinstance(token, Access) else Access(token, False, bool(token))
    )
    return None if refused is None else refused[0]


@pytest.mark.slow
def test_requests_of_other_pages_are_refused() -> None:
    assert status(None) is None
    assert status(None, origin=SAME) is None
    assert status(None, origin="http://evil.example") == 403
    assert status(None, origin="null") == 403
    assert status(None, host="evil.example:9099") == 421, "by DNS rebinding"


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST:80", "127.0.0.1:9099", "[::1]:9099"])
def test_the_names_of_this_machine_are_allowed(host: str) -> None:
    assert status(None, host=host) is None


@pytest.mark.parametrize("host", ["localhost:9099", "10.0.0.7:9099"])
def test_with_a_token_only_who_has_it_is_allowed(host: str) -> None:
    assert status("secret", host=host) == 401
    assert status("secret", host=host, authorization="Bearer wrong") == 401
    assert status("secret", host=host, authorization="Bearer secret") is None
    assert status("secret", host=host, query="token=secret") is None
    assert status("secret", host=host, cookie="klamm_token_9099=secret") is None
    assert status("secret", host=host, cookie="klamm_token_9099=old") == 401
    assert status("secret", host=host, cookie="klamm_token_9099=old", query="token=secret") is None
    assert status("secret", authorization="Bearer secret", origin="http://evil.example") == 403


def test_other_machines_need_a_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(TOKEN_VARIABLE, raising=False)
    with pytest.raises(StartError, match=TOKEN_VARIABLE):
        listen("0.0.0.0", 0)
    listen("0.0.0.0", 0, allow_read_only=True).socket.close()
    monkeypatch.setenv(TOKEN_VARIABLE, "secret")
    listener = listen("0.0.0.0", 0)
    listener.socket.close()
    assert listener.token == "secret"


@pytest.mark.slow
def test_a_port_in_use_is_named() -> None:
    first = listen(port=0)
    try:
        port = first.socket.getsockname()[1]
        with pytest.raises(StartError, match=f"127.0.0.1:{port}"):
            listen(port=port)
    finally:
        first.socket.close()


def test_a_made_up_token_opens_nothing_to_other_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(TOKEN_VARIABLE, raising=False)
    opened = listen("0.0.0.0", 0, allow_read_only=True)
    with opened.socket:
        secured = opened.with_token()
        assert secured.url.endswith(f"/?token={secured.token}")
        assert (secured.is_read_only, secured.is_for_other_machines) == (True, False)
    assert status(Access("made"), "token=made") is None
    assert status(Access("made")) == 401
    assert status(Access("made"), "token=made", host="10.0.0.7:9099") == 421
