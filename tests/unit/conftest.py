"""What holds for all unit tests."""

import pytest

from klamm.common.rpc import channel
from klamm.common.security import handshake
from tests.deadline import DEADLINE_MS, DEADLINE_S


@pytest.fixture(autouse=True)
def patient_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow more than Klamm's second for an attempt to connect. Nodes try again, but a test's
    single call would fail if the machine stood still at that moment."""
    longer = ("grpc.min_reconnect_backoff_ms", DEADLINE_MS)
    monkeypatch.setattr(channel, "CHANNEL_OPTIONS", (*channel.CHANNEL_OPTIONS, longer))
    monkeypatch.setattr(handshake, "TIMEOUT_S", DEADLINE_S)
