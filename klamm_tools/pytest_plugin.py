"""The pytest entry point, which loads Klamm's fixtures and the sweep's options.

Once Klamm is installed, pytest loads this module in every project, including projects that do not
use Klamm. The plugins therefore import only pytest and the standard library until a test needs a
cluster. They also stay compatible with pytest 7.4 and pluggy 1.0: they use `hookwrapper=True`, and
mention newer pytest classes only in quoted annotations.
"""

import pytest

if hasattr(pytest, "StashKey"):  # Since pytest 7.
    pytest_plugins = ["klamm_tools.sweep.plugin", "klamm_tools.pytest_fixtures"]
else:

    @pytest.fixture
    def kafka() -> None:
        pytest.fail(
            f"Klamm requires pytest 7.4 or newer, found {pytest.__version__}", pytrace=False
        )
