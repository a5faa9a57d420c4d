"""Which directory `--dir` stands for."""

from pathlib import Path

import pytest

from controller.recovery.inspection import locate
from klamm.common.errors import StartError
from klamm.config.combined_mode import MARK


def test_log_dirs_of_a_node_with_both_roles_stands_for_its_controller(tmp_path: Path) -> None:
    (tmp_path / "meta.properties").write_text(f"version=1\n{MARK}\n")
    with pytest.raises(StartError, match="/controller is not a controller's data directory"):
        locate(tmp_path)
    (tmp_path / "controller").mkdir()
    (tmp_path / "controller/meta.properties").write_text("version=1\n")
    assert locate(tmp_path) == tmp_path / "controller"
