"""Controllers that were removed, have lost their disk, or have a wrong or reused address.

test_growth.py adds and removes voters under load.
"""

import json
import shutil
import time

import pytest

from tests.deadline import PROCESSES_S, until
from tests.process.launcher import Nodes
from tests.process.running import ask_page, free_address

pytestmark = pytest.mark.process


def test_the_first_controller_does_not_begin_a_new_cluster_with_an_empty_disk(nodes: Nodes) -> None:
    """Its configuration still names it as the only voter."""
    nodes.first()
    for node in (2, 3):
        nodes.join(node)
    nodes.kill(1)
    shutil.rmtree(nodes.data(1))
    nodes.start(1)
    founder = nodes.server(1).process
    assert founder.wait(PROCESSES_S) == 1
    assert "would start a new cluster" in nodes.log(1)
    nodes.join(1)
    assert nodes.voters() == [1, 2, 3]


@pytest.mark.long
def test_a_removed_controller_without_its_vote_file_says_what_to_do(nodes: Nodes) -> None:
    """Its log does not have the removal. So it votes in a later epoch, and the others refuse it."""
    nodes.first()
    nodes.join(2)
    port = free_address().rpartition(":")[2]
    nodes.join(3, f"klamm.http.port={port}")
    nodes.kill(3)
    nodes.ask("quorum", "remove", "--id", "3")
    (nodes.data(3) / "__cluster_metadata-0" / "quorum-state").unlink()
    nodes.start(3)
    says = "if it was removed, empty its directory and restart it"
    until(lambda: says in ask_page(f"http://127.0.0.1:{port}/readyz")[1], "it to say so")
    nodes.kill(3)
    shutil.rmtree(nodes.data(3))
    begun_ms = time.time() * 1_000
    nodes.start(3)
    until(lambda: nodes.is_observer(3, since_ms=begun_ms), "it to follow")


def test_a_removed_controller_that_knows_it_does_not_start_without_its_vote_file(
    nodes: Nodes,
) -> None:
    """It says that its directory can be emptied, and then starts as an observer."""
    nodes.first()
    nodes.join(2)
    nodes.ask("quorum", "remove", "--id", "2")
    until(lambda: nodes.has_all(2), "the removed to hear of it")
    nodes.kill(2)
    data = nodes.data(2)
    (data / "__cluster_metadata-0" / "quorum-state").unlink()
    nodes.start(2)
    says = "This controller is not a voter and does not need its old data: empty"
    nodes.wait_logged(2, says)
    nodes.kill(2)
    shutil.rmtree(data)
    begun_ms = time.time() * 1_000
    nodes.start(2)
    until(lambda: nodes.is_observer(2, since_ms=begun_ms), "it to follow")
    assert nodes.voters() == [1]


def test_a_leader_that_advertises_a_dead_address_is_reached_at_the_configured_one(
    nodes: Nodes,
) -> None:
    """With two voters, a broker cannot register unless the standby reaches the leader."""
    nodes.addresses = {1: free_address(), 2: free_address()}
    voters = ",".join(f"{node}@{address}" for node, address in nodes.addresses.items())
    common = (f"cluster.id={nodes.cluster_id}", f"controller.quorum.voters={voters}")
    nodes.configure(1, *common, "advertised.listeners=CONTROLLER://127.0.0.1:1")
    nodes.configure(2, *common)
    for node in (1, 2):
        nodes.start(node)
    if nodes.leader() != 1:
        nodes.ask("quorum", "transfer", "--to", "1")
    nodes.wait_logged(2, "cannot be reached at the address that it advertises")
    nodes.kill(2)
    nodes.start(2)
    nodes.start_broker(11)


def test_a_broker_follows_a_new_controller_at_the_address_of_a_dead_voter(nodes: Nodes) -> None:
    nodes.first()
    for node in (2, 3):
        nodes.join(node)
    nodes.start_broker(11)
    nodes.kill(2)
    nodes.join(4, address=nodes.addresses.pop(2))
    status = json.loads(nodes.run("status", "-o", "json", *nodes.where)[1])
    states = {controller["id"]: controller["state"] for controller in status["controllers"]}
    assert (states[2], states[4]) == ("unreachable", "standby")
    assert status["verdict"]["tolerance"]["displaced_voters"] == [2]
    nodes.ask("quorum", "transfer", "--to", "4")
    nodes.ask("topics", "create", "while-both-vote")
    until((nodes.data(11) / "while-both-vote-0").exists, "the broker to get the first topic")
    nodes.ask("quorum", "remove", "--id", "2")
    nodes.ask("topics", "create", "after-the-removal")
    until((nodes.data(11) / "after-the-removal-0").exists, "the broker to get the second topic")
