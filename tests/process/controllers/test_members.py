"""Controllers that were removed or have lost their disk, each started with its own configuration.

test_growth.py adds and removes voters under load.
"""

import shutil
import time
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S, until
from tests.process.launcher import Quorum
from tests.process.running import ask_page, free_address

pytestmark = pytest.mark.process


def test_the_first_controller_does_not_begin_a_new_cluster_with_an_empty_disk(
    quorum: Quorum, tmp_path: Path
) -> None:
    """Its configuration still names it as the only voter."""
    until(lambda: quorum.leader() == 1, "the first leader")
    for node in (2, 3):
        quorum.join(node, tmp_path / str(node))
    quorum.kill(1)
    shutil.rmtree(tmp_path / "1" / "data")
    quorum.start(1, tmp_path / "1")
    founder = quorum.processes.pop(1)
    assert founder.wait(PROCESSES_S) == 1
    assert "would start a new cluster" in (tmp_path / "1" / "controller.log").read_text()
    quorum.join(1, tmp_path / "1-new")
    assert quorum.voters() == [1, 2, 3]


@pytest.mark.long
def test_a_removed_controller_without_its_vote_file_says_what_to_do(
    quorum: Quorum, tmp_path: Path
) -> None:
    """Its log does not have the removal. So it votes in a later epoch, and the others refuse it."""
    until(lambda: quorum.leader() == 1, "the first leader")
    quorum.join(2, tmp_path / "2")
    port = free_address().rpartition(":")[2]
    quorum.join(3, tmp_path / "3", f"klamm.http.port={port}")
    quorum.kill(3)
    quorum.change("remove", 3)
    (tmp_path / "3" / "data" / "__cluster_metadata-0" / "quorum-state").unlink()
    quorum.start(3, tmp_path / "3")
    says = "if it was removed, empty its directory and restart it"
    until(lambda: says in ask_page(f"http://127.0.0.1:{port}/readyz")[1], "it to say so")
    quorum.kill(3)
    shutil.rmtree(tmp_path / "3" / "data")
    begun_ms = time.time() * 1_000
    quorum.start(3, tmp_path / "3")
    until(lambda: quorum.is_observer(3, since_ms=begun_ms), "it to follow")


def test_a_removed_controller_that_knows_it_does_not_start_without_its_vote_file(
    quorum: Quorum, tmp_path: Path
) -> None:
    """It says that its directory can be emptied, and then starts as an observer."""
    until(lambda: quorum.leader() == 1, "the first leader")
    quorum.join(2, tmp_path / "2")
    quorum.change("remove", 2)
    until(lambda: quorum.has_all(2), "the removed to hear of it")
    quorum.kill(2)
    data = tmp_path / "2" / "data"
    log = tmp_path / "2" / "controller.log"
    (data / "__cluster_metadata-0" / "quorum-state").unlink()
    quorum.start(2, tmp_path / "2")
    says = "This controller is not a voter and does not need its old data: empty"
    until(lambda: says in log.read_text(), "it to say so")
    quorum.kill(2)
    shutil.rmtree(data)
    begun_ms = time.time() * 1_000
    quorum.start(2, tmp_path / "2")
    until(lambda: quorum.is_observer(2, since_ms=begun_ms), "it to follow")
    assert quorum.voters() == [1]
