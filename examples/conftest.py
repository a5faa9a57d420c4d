"""The examples start real processes and share a cluster, so one worker runs them all."""

import pytest


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if "examples" in item.path.parts:
            item.add_marker(pytest.mark.process)
            item.add_marker(pytest.mark.xdist_group("examples"))
