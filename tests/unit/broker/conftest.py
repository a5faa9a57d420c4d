"""The replicas of a broker without partitions."""

from pathlib import Path

import pytest

from tests.unit.broker.api.worlds import Replicas


@pytest.fixture
def replicas(tmp_path: Path) -> Replicas:
    return Replicas(tmp_path)
