"""The rotation of the logs of `klamm up`."""

from pathlib import Path

from klamm_tools.local_cluster.log_rotation import rotate


def test_long_logs_are_rotated_while_they_are_written(tmp_path: Path) -> None:
    (tmp_path / "short.log").write_text("short")
    with (tmp_path / "node.log").open("ab", buffering=0) as log:
        for number in range(5):
            log.write(b"line %d" % number)
            rotate(tmp_path, bytes_max=5)
        log.write(b"last")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {
        "short.log": "short",
        "node.log": "last",
        "node.log.1": "line 4",
        "node.log.2": "line 3",
        "node.log.3": "line 2",
    }


def test_a_log_that_cannot_be_copied_is_kept(tmp_path: Path) -> None:
    (tmp_path / "node.log").write_text("a long line")
    (tmp_path / "node.log.tmp").mkdir()
    rotate(tmp_path, bytes_max=5)
    assert (tmp_path / "node.log").read_text() == "a long line"
