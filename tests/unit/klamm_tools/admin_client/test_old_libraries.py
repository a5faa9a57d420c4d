"""A feature that an installed library lacks names the version that it needs."""

import asyncio
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from controller.server.connection_count import warn_near_limit
from klamm.common.errors import StartError
from klamm.config.security import LinkSecurity
from klamm.security import tls
from klamm_tools.admin_client.librdkafka import security_settings
from tests.deadline import wait_until
from tests.unit.klamm.security.authorities import INTERMEDIATE, ROOT, issue, write


def test_logins_that_an_old_librdkafka_cannot_make(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scram = LinkSecurity(login=Mock(mechanism="SCRAM-SHA-512"))
    chain = [issue("node", INTERMEDIATE), INTERMEDIATE]
    by_intermediate = LinkSecurity(tls=write(tmp_path / "a", chain, [ROOT]))
    monkeypatch.setattr("confluent_kafka.libversion", lambda: ("2.8.0", 0x020800FF))
    assert security_settings(scram)
    assert security_settings(by_intermediate)
    monkeypatch.setattr("confluent_kafka.libversion", lambda: ("2.6.0", 0x020600FF))
    with pytest.raises(StartError, match=r"SCRAM needs confluent-kafka 2\.6\.1"):
        security_settings(scram)
    with pytest.raises(StartError, match=r"needs confluent-kafka 2\.8\.0"):
        security_settings(by_intermediate)
    assert security_settings(LinkSecurity(tls=write(tmp_path / "b", chain, [INTERMEDIATE])))
    with_root = [issue("node", ROOT), ROOT]
    assert security_settings(LinkSecurity(tls=write(tmp_path / "c", with_root, [ROOT])))


def test_a_key_on_one_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cryptography.__version__", "44.0.3")
    config = write(tmp_path, [issue("node", ROOT)], [ROOT])
    with pytest.raises(StartError, match="needs cryptography 45"):
        tls.load(replace(config, keystore_key="-----BEGIN PRIVATE KEY----- unreadable"))


async def test_the_connection_limit(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("grpc.__version__", "1.62.1")
    watching = asyncio.create_task(warn_near_limit(0, 512))
    await wait_until(lambda: bool(caplog.text))
    watching.cancel()
    assert "needs grpcio 1.63" in caplog.text
