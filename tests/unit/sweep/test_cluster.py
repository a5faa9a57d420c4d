"""What is said after a failed test that has left the cluster without a controller."""

from typing import NoReturn

import pytest

from klamm.sweep.cluster import SweptCluster
from klamm.testing import Cluster


def no_response(*_: object) -> NoReturn:
    raise TimeoutError


def test_without_a_controller_the_report_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Cluster, "timeline", no_response)
    monkeypatch.setattr(Cluster, "_ask", no_response)
    kafka = SweptCluster()
    assert kafka.timeline() == "It is unknown, since no controller responds."
    assert kafka.verdict() == ["Not looked at: the data, since no controller responds."]
