"""Runs a case's application with the release that is installed in YARDSTICK_RELEASE."""

import os
from pathlib import Path

import pytest


@pytest.fixture
def start_app(kafka, request, tmp_path):
    """A function that starts app.py or app.js. Its DATA_DIRECTORY is the test's `tmp_path`."""
    release = Path(os.environ["YARDSTICK_RELEASE"])
    folder = request.path.parent

    def start():
        env = {"DATA_DIRECTORY": str(tmp_path)}
        if (folder / "app.js").exists():
            env["NODE_PATH"] = str(release / "node_modules")
            return kafka.application(["node", "app.js"], env=env, cwd=folder)
        return kafka.application([str(release / "bin" / "python"), "app.py"], env=env, cwd=folder)

    return start
