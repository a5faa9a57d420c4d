"""What `klamm console` waits for when it starts in a container."""

from unittest.mock import Mock

import pytest

from klamm.common.errors import HandshakeError, UnreachableError
from klamm_tools.cli import console, target
from klamm_tools.cli.app import UNREACHABLE, run


def test_it_waits_for_the_controllers_but_exits_on_a_tls_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    errors = [UnreachableError("connection refused"), HandshakeError("bad certificate")]
    monkeypatch.setattr(target, "find", Mock(return_value=target.Target(is_in_container=True)))
    monkeypatch.setattr(target, "brokers", Mock(side_effect=errors))
    monkeypatch.setattr(console, "RETRY_INTERVAL_S", 0)
    assert run(["console"]) == UNREACHABLE
    printed = capsys.readouterr()
    assert printed.out == "Waiting for the controllers. connection refused\n"
    assert "bad certificate" in printed.err
