"""Which authorities are trusted, and what a renewal changes: on Kafka's ports and over gRPC."""

import ssl
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import grpc.aio
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from klamm.common.errors import StartError
from klamm.config.security import TlsConfig
from klamm.rpc.transport import Transport
from klamm.security import certificates, tls
from klamm.telemetry import metrics, node_gauges
from tests.deadline import DEADLINE_S
from tests.unit.klamm.rpc.echo import Echo, path, serving
from tests.unit.klamm.rpc.raw_calls import unary_unary
from tests.unit.klamm.security.authorities import (
    HOST,
    INTERMEDIATE,
    PEM,
    ROOT,
    Issued,
    issue,
    write,
)

DAY_S = 86_400

EXPIRED_ROOT = issue("root", days=(-9, -1), key=ROOT.key)
FUTURE_ROOT = issue("root", days=(1, 200), key=ROOT.key)
NAMESAKE = issue("root", days=(-1, 300))
EXPIRED_INTERMEDIATE = issue("intermediate", ROOT, days=(-9, -1), key=INTERMEDIATE.key)
SIBLING = issue("sibling", ROOT)


async def by_kafka_port(server: TlsConfig, client: TlsConfig) -> bool:
    """Whether both sides complete a handshake."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    sides = (
        certificates.of(client).client_context().wrap_bio(to_client, to_server, False, HOST),
        certificates.of(server).server_context().wrap_bio(to_server, to_client, True),
    )
    try:
        for side in sides * 3:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError:
        return False
    return all(side.getpeercert() for side in sides)


async def by_grpc(server: TlsConfig, client: TlsConfig) -> bool:
    async with (
        serving(Echo(), credentials=Transport(server).server_credentials()) as port,
        Transport(client).open_channel(f"{HOST}:{port}") as channel,
    ):
        try:
            await unary_unary(channel, path("One"))(b"ko", timeout=DEADLINE_S)
        except grpc.aio.AioRpcError:
            return False
    return True


Connects = Callable[[TlsConfig, TlsConfig], Awaitable[bool]]

TRUST = {
    "an intermediate authority alone": ([INTERMEDIATE], [INTERMEDIATE], True),
    "its sibling": ([INTERMEDIATE], [SIBLING, ROOT], False),
    "its root": ([INTERMEDIATE], [ROOT], False),
    "expired, then renewed": ([EXPIRED_ROOT, ROOT], [ROOT], True),
    "renewed, then expired": ([ROOT, EXPIRED_ROOT], [ROOT], True),
    "a renewed intermediate": ([EXPIRED_INTERMEDIATE, INTERMEDIATE], [INTERMEDIATE], True),
    "a renewal that has not begun": ([FUTURE_ROOT, ROOT], [ROOT], True),
    "another key under the same name": ([NAMESAKE, ROOT], [ROOT], True),
    "expired alone": ([EXPIRED_ROOT], [ROOT], False),
    "an expired intermediate alone": ([EXPIRED_INTERMEDIATE], [INTERMEDIATE], False),
    "not begun alone": ([FUTURE_ROOT], [ROOT], False),
}
"""A truststore, the issuers of the other side's certificate, and whether that is accepted."""


@pytest.mark.slow
@pytest.mark.parametrize("connects", [by_kafka_port, by_grpc])
@pytest.mark.parametrize("case", TRUST)
async def test_whom_a_truststore_accepts(tmp_path: Path, connects: Connects, case: str) -> None:
    trusted, issuers, is_accepted = TRUST[case]
    judge = write(tmp_path / "judge", [issue("node", ROOT)], trusted)
    other = write(tmp_path / "other", [issue("node", issuers[0]), *issuers], [ROOT])
    assert await connects(judge, other) == is_accepted, "as the server"
    assert await connects(other, judge) == is_accepted, "as the client"


def with_another_key() -> Issued:
    return issue("node", ROOT)._replace(key=ROOT.key)


def test_a_node_does_not_start_with_the_key_of_another_certificate(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="does not belong to the first certificate, CN=node"):
        Transport(write(tmp_path, [with_another_key()], [ROOT]))


@pytest.mark.slow
@pytest.mark.parametrize("connects", [by_kafka_port, by_grpc])
@pytest.mark.parametrize("fault", ["another key", "expired", "no authority", "missing"])
async def test_a_bad_file_is_reported_once_and_changes_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, connects: Connects, fault: str
) -> None:
    config = write(tmp_path, [issue("node", ROOT)], [ROOT])
    config = replace(config, is_for_grpc=connects is by_grpc)
    assert await connects(config, config)
    before = certificates.of(config).material
    own = {"another key": with_another_key(), "expired": issue("node", ROOT, days=(-9, -1))}
    trusted = [] if fault == "no authority" else [ROOT]
    write(tmp_path, [own.get(fault, issue("node", ROOT))], trusted)
    if fault == "missing":
        (tmp_path / "own").unlink()
    for _ in range(2):
        assert await connects(config, config)
    assert certificates.of(config).material is before
    assert caplog.text.count("keeping the old one") == 1
    assert "certificates renewed" not in caplog.text
    write(tmp_path, [issue("node", ROOT)], [ROOT])
    assert certificates.of(config).material.key != before.key


def test_a_file_that_could_not_be_read_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Correcting its rights changes neither its inode, nor its size or modification time."""

    def refuse(_: TlsConfig) -> None:
        raise StartError("Permission denied")

    config = write(tmp_path, [issue("node", ROOT)], [ROOT])
    before = certificates.of(config).material
    write(tmp_path, [issue("node", ROOT)], [ROOT])
    with monkeypatch.context() as unreadable:
        unreadable.setattr(tls, "load", refuse)
        assert certificates.of(config).material is before
    assert certificates.of(config).material.key != before.key


def test_a_renewed_ca_certificate_is_used_once_it_becomes_valid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = write(tmp_path, [issue("node", ROOT)], [ROOT, FUTURE_ROOT])
    assert certificates.of(config).material.authorities == ROOT.certificate.public_bytes(PEM)
    later_s = time.time() + 2 * DAY_S
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert certificates.of(config).material.authorities == FUTURE_ROOT.certificate.public_bytes(PEM)


@pytest.mark.parametrize(
    ("own_days", "issuers", "trusted", "days"),
    [
        (10, [ROOT], [ROOT], 10),
        (400, [INTERMEDIATE], [ROOT], 50),
        (400, [ROOT], [EXPIRED_INTERMEDIATE, ROOT], 100),
        (400, [EXPIRED_ROOT], [EXPIRED_ROOT, FUTURE_ROOT, ROOT], 200),
    ],
)
def test_the_metric_shows_the_first_expiry_that_matters(
    tmp_path: Path, own_days: int, issuers: list[Issued], trusted: list[Issued], days: int
) -> None:
    own = issue("node", issuers[0], days=(-1, own_days))
    certificates.of(write(tmp_path, [own, *issuers], trusted))
    node_gauges.update(tmp_path, is_ready=True, expiries_s=certificates.seconds_to_expiry())
    labels = {"listener": "CONTROLLER"}
    seconds = metrics.BROKER.get_sample_value("klamm_certificate_expiry_seconds", labels)
    assert seconds == pytest.approx(days * DAY_S, abs=DAY_S / 2)


async def test_a_key_that_grpc_cannot_use_is_refused_only_for_grpc(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    unusable = issue("node", ROOT, key=ec.generate_private_key(ec.SECP521R1()))
    with pytest.raises(StartError, match="gRPC cannot use the secp521r1 key"):
        Transport(write(tmp_path, [unusable], [ROOT]))
    usable = issue("node", ROOT, key=ec.generate_private_key(ec.SECP384R1()))
    config = write(tmp_path, [usable], [ROOT])
    assert await by_grpc(config, config)
    write(tmp_path, [unusable], [ROOT])
    assert await by_grpc(config, config), "a renewal keeps the old key"
    assert "keeping the old one" in caplog.text
    assert await by_kafka_port(config, config)
