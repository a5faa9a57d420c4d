"""`klamm metadata dump` shows the content of a snapshot."""

import errno
import json
import os
import random
from pathlib import Path

import pytest
from typer.testing import CliRunner

from klamm.common.data_format import FORMAT
from klamm.metadata import backup
from klamm.metadata.snapshot import records
from klamm.storage.files import SystemFiles
from klamm.storage.snapshot import format_name
from klamm_tools.cli.app import app
from tests.unit.klamm.metadata.files import snapshot_of
from tests.unit.klamm.metadata.histories import history


@pytest.mark.slow
def test_all_records_header_and_footer_are_shown(tmp_path: Path) -> None:
    _, image = history(random.Random(2), 40)
    path = tmp_path / format_name(image.provenance)
    path.write_bytes(snapshot_of(image))
    shown = CliRunner().invoke(app, ["metadata", "dump", "--log-dir", str(path)])
    assert shown.exit_code == 0, shown.output
    lines = [json.loads(line) for line in shown.output.splitlines()]
    assert lines[0]["snapshot_header"] == {"version": FORMAT, "last_contained_log_timestamp_ms": 77}
    assert [voter["voter_id"] for voter in lines[1]["voters"]["voters"]] == [1]
    assert "snapshot_footer" in lines[-1]
    assert len(lines) == 3 + len(list(records(image)))
    assert [line["offset"] for line in lines] == list(range(len(lines)))
    table = CliRunner().invoke(app, ["metadata", "dump", "--log-dir", str(path), "-o", "table"])
    assert "snapshot_header" in table.output, table.output


def test_a_snapshot_is_read_without_the_permission_to_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root may write any file, so the refusal is imitated."""
    _, image = history(random.Random(2), 10)
    path = tmp_path / format_name(image.provenance)
    path.write_bytes(snapshot_of(image))
    really = os.open

    def read_only(name: Path, flags: int, mode: int = 0o777) -> int:
        if name == path and flags & os.O_ACCMODE != os.O_RDONLY:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        return really(name, flags, mode)

    monkeypatch.setattr(os, "open", read_only)
    shown = CliRunner().invoke(app, ["metadata", "dump", "--log-dir", str(path)])
    assert shown.exit_code == 0, shown.output
    assert backup.read(SystemFiles(), path).end == image.provenance


def test_a_damaged_snapshot_is_reported(tmp_path: Path) -> None:
    _, image = history(random.Random(2), 10)
    path = tmp_path / format_name(image.provenance)
    data = bytearray(snapshot_of(image))
    data[200] ^= 1
    path.write_bytes(data)
    shown = CliRunner().invoke(app, ["metadata", "dump", "--log-dir", str(path)])
    assert shown.exit_code != 0
    assert not isinstance(shown.exception, AssertionError)
