"""A file gives the same result however it was saved, or an error that names the cause."""

import ssl
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

import pytest

from klamm.common import text_files
from klamm.config.load import read_file
from klamm.security import tls
from klamm_tools.container.machine import RealMachine
from klamm_tools.kafka_cli import (
    client_options,
    delete_records,
    files,
    leader_election,
    reassignment_files,
    reset_offsets,
)
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.local_cluster.processes.credentials import read_client_security
from tests.unit.klamm.security.authorities import ROOT, issue, write

ENCODINGS = ["utf-8-sig", "utf-16-le", "utf-16-be", "latin-1"]

PARTITIONS = (
    '{"partitions":\n[{"topic": "t", "partition": 1, "offset": 2, "replicas": [1], "_": "ä"}]}\n'
)


def offsets(path: Path) -> object:
    return reset_offsets._plans(Namespace(from_file=str(path), group=None))


def elections(path: Path) -> object:
    return leader_election._partitions(Namespace(topic=None, path_to_json_file=str(path)))


def plan(path: Path) -> object:
    return reassignment_files.read_plan(files.read_data(str(path)))


def deletions(path: Path) -> object:
    return delete_records._offsets(str(path))


def saved(text: str, encoding: str) -> bytes:
    mark = "\ufeff" if "16" in encoding else ""
    return (mark + text.replace("\n", "\r\n")).encode(encoding)


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize(
    ("read", "text"),
    [
        (read_file, "ssl.key.password=pä$$wörd!\n"),
        (lambda path: client_options.tool_properties(str(path), (), ["a"]), "a=pä$$wörd!\n"),
        (lambda path: str(RealMachine().read(str(path))).split(), 'KafkaServer { a="ä";\n};'),
        (read_client_security, "security.protocol=SSL\nssl.key.password=ä\n"),
        (offsets, 'grün,t,0,5\n  \n"a,b",t,1,6\n'),
        (elections, PARTITIONS),
        (plan, PARTITIONS),
        (deletions, PARTITIONS),
    ],
    ids=["node", "client", "jaas", "klamm", "offsets", "elections", "plan", "deletions"],
)
def test_encodings(
    read: Callable[[Path], object], text: str, encoding: str, tmp_path: Path
) -> None:
    path = tmp_path / "file"
    path.write_bytes(text.encode())
    clean = read(path)
    path.write_bytes(saved(text, encoding))
    assert clean
    assert read(path) == clean


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_pem(encoding: str, tmp_path: Path) -> None:
    config = write(tmp_path, [issue("node", ROOT)], [ROOT])
    for path in tmp_path.iterdir():
        path.write_bytes(saved(f"subject=Zürich\n{path.read_text()}", encoding))
    context = tls.client_context(config, tls.load(config))
    assert isinstance(context, ssl.SSLContext)
    assert context.cert_store_stats()["x509_ca"] == 1


@pytest.mark.parametrize(
    ("read", "data", "cause"),
    [
        (offsets, b"g,t,0,5\n\ng;t;1;6\n", "line 3 of"),
        (plan, b'{"partitions":\n[,]}', "line 2 column 2"),
        (plan, b"[" * 100_000, "recursion"),
        (plan, b'{"version": "1"}', 'value "1"'),
        (plan, b'{"partitions": [{"topic": "t", "partition": 0, "replicas": ["1"]}]}', "replicas"),
        (plan, "{}".encode("utf-16-le"), "UTF-16 without a byte-order mark"),
        (elections, b'{"partitions": [{"topic": "t", "partition": Infinity}]}', "not a number"),
        (elections, b'{"partitions": [{"topic": "t", "partition": 1e999}]}', "must be"),
        (deletions, b'{"partitions": [{"topic": "t", "partition": 4294967296}]}', "Integer"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_error_names_its_cause(
    read: Callable[[Path], object],
    data: bytes,
    cause: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(ToolError) as raised:
        read(tmp_path / "file")
    assert cause in f"{raised.value} {capsys.readouterr().err}"


def test_an_endless_file_is_not_read_whole() -> None:
    with pytest.raises(OSError, match="larger than 1,048,576 bytes"):
        text_files.read_text("/dev/zero")


def test_an_empty_file_causes_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    assert text_files.decode(b"") == ""
    assert not caplog.records
