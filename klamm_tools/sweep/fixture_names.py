"""The names shared by the sweep and the fixtures in `klamm_tools.pytest_fixtures`."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:  # As in `klamm_tools.pytest_plugin`.
    from klamm_tools.testing import Cluster

WIDE_FIXTURES = ("kafka_session", "kafka_module")
"""The fixtures whose cluster outlives a test, the widest first."""
FIXTURES = (*WIDE_FIXTURES, "kafka")

CLUSTER: "pytest.StashKey[Cluster]" = pytest.StashKey()
"""In the stash of a test: the running cluster that it uses."""
