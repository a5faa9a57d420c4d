"""Tools whose output depends on what a cluster is made of."""

import re

import pytest

from klamm_tools.kafka_cli import broker_api_versions, metadata_quorum
from klamm_tools.testing import Cluster

pytestmark = [pytest.mark.process, pytest.mark.klamm(controllers=1, brokers=1)]


def test_the_versions_of_a_broker(kafka: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert broker_api_versions.run(["--bootstrap-server", kafka.bootstrap_servers]) == 0

    first, *lines, last = capsys.readouterr().out.splitlines()
    assert re.fullmatch(r"\S+:\d+ \(id: \d+ rack: \S+ isFenced: false\) -> \(", first)
    assert last == ")"
    assert "\tFetch(1): 4 to 18 [usable: 18]," in lines
    assert "\tStreamsGroupHeartbeat(88): UNSUPPORTED," in lines


def test_the_quorum(kafka: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--bootstrap-server", kafka.bootstrap_servers, "describe"]

    assert metadata_quorum.run([*options, "--status"]) == 0
    assert metadata_quorum.run([*options, "--replication", "--human-readable"]) == 0

    status, _, replication = capsys.readouterr().out.partition("\nNodeId")
    assert re.search(
        r'\nCurrentVoters: +\[\{"id": \d+, "directoryId": "\S+", "endpoints": ', status
    )
    assert re.search(r"\n\d+ +\t\S{22}\t\d+ +\t0 +\t\d+ ms ago +\t.*\tLeader +\t\n", replication)
