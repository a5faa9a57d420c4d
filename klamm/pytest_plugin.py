"""What pytest loads once Klamm is installed: the fixtures, and the options of the sweep.

It does so in every project, also in those that do not use Klamm. So these plugins import only
pytest and the standard library until a test needs a cluster, and they keep to what pytest 7.4 has
with pluggy 1.0: `hookwrapper=True`, and no newer class of pytest outside of quotes.
"""

import pytest

if hasattr(pytest, "StashKey"):  # Since pytest 7.
    pytest_plugins = ["klamm.sweep.plugin", "klamm.pytest_fixtures"]
else:

    @pytest.fixture
    def kafka() -> None:
        pytest.fail(
            f"Klamm requires pytest 7.4 or newer, found {pytest.__version__}", pytrace=False
        )
