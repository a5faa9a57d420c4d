"""The id by which a broker notices that the machine was restarted."""

from pathlib import Path

import pytest

from broker import boot_id as boot


def test_the_id_stays_the_same_until_the_machine_restarts() -> None:
    assert boot.boot_id() == boot.boot_id() != ""


def test_on_macos_another_program_knows_the_id(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(boot, "LINUX_BOOT_ID_PATH", Path("/nowhere"))
    monkeypatch.setattr(boot, "MACOS_BOOT_ID_COMMAND", ("echo", "40D7-9F"))
    assert boot.boot_id() == "40D7-9F"


def test_without_an_id_each_start_counts_as_one_of_the_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(boot, "LINUX_BOOT_ID_PATH", Path("/nowhere"))
    for none in (("/nowhere",), ("false",)):
        monkeypatch.setattr(boot, "MACOS_BOOT_ID_COMMAND", none)
        assert boot.boot_id() != boot.boot_id()
