"""The golden protos are those of the baseline, and `buf breaking` finds a change against them."""

import shutil
import subprocess
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from tests.baseline import source


def own_files(compiled: bytes) -> list[FileDescriptorProto]:
    """Without Google's files, which change with the version of buf."""
    files = FileDescriptorSet.FromString(compiled).file
    return [file for file in files if file.name.startswith("klamm/")]


@pytest.mark.parametrize(("ci", "outcome"), [("true", "Failed"), ("", "Skipped")])
def test_a_missing_baseline_commit_fails_only_in_ci(
    monkeypatch: pytest.MonkeyPatch, ci: str, outcome: str
) -> None:
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(source, "BASELINE", "1" * 40)
    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception)) as raised:
        source.require_baseline()
    assert raised.typename == outcome


def test_the_golden_protos_are_those_of_the_baseline(tmp_path: Path) -> None:
    commit = source.require_baseline()
    compiled = source.compile_protos(source.export(commit, tmp_path / "baseline", "proto"))
    assert own_files(compiled) == own_files(source.PROTOS_FILE.read_bytes()), (
        "protos.binpb must never change: restore it, and keep the protos compatible with it"
    )


@pytest.mark.slow
def test_a_field_number_with_a_new_meaning_is_found(tmp_path: Path) -> None:
    protos = shutil.copytree(source.ROOT / "proto", tmp_path / "proto")
    changed = protos / "klamm" / "v1" / "controller.proto"
    changed.write_text(changed.read_text().replace(" lease_offset =", " unfenced_offset ="))
    admin = protos / "klamm" / "v1" / "admin.proto"
    admin.write_text(admin.read_text().replace("bool readmit", "optional bool readmit"))
    command = (source.BUF, "breaking", protos, "--against", source.PROTOS_FILE)
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode != 0
    assert 'changed name from "lease_offset" to "unfenced_offset"' in result.stdout
    assert '"readmit" on message "ChangeVotersRequest" changed cardinality' in result.stdout
