"""When a replica fails the check, and when two copies of a log are equal."""

import pytest

from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import build_batch
from klamm.storage.records import CorruptBatchError, NewRecord
from klamm_tools.verify.replicas import Digest, ReplicaFault, Replicas, ReplicaState
from klamm_tools.verify.verdict import judge_replica


@pytest.mark.parametrize(
    ("script", "verdict", "fault"),
    [
        ("in intact", "passed", None),
        ("down", "passed", None),
        ("out", "passed", None),
        # A live member of the ISR has to be read, even if it has only just joined.
        ("in", "inconclusive", None),
        ("in unread in unread", "inconclusive", None),
        ("out in", "inconclusive", None),
        ("in unread down", "passed", None),
        ("in intact down", "passed", None),
        ("in intact new-leader in", "inconclusive", None),
        # A bad copy fails the check only if it stays in the ISR.
        ("in damaged in damaged", "failed", "damaged"),
        ("in different in different in", "failed", "different"),
        ("in damaged in damaged ctrl-c", "inconclusive", "damaged"),
        ("in different in different in ctrl-c", "inconclusive", "different"),
        ("in damaged", "inconclusive", "damaged"),
        ("in damaged in damaged out", "passed", "damaged"),
        ("in damaged in damaged down", "passed", "damaged"),
        ("in damaged in damaged in intact", "passed", "damaged"),
        ("in damaged in damaged in unread", "inconclusive", "damaged"),
        ("in different out in different", "inconclusive", "different"),
        ("in different new-leader in different", "inconclusive", "different"),
        ("in different in different new-leader", "inconclusive", "different"),
        # A refusal is reported, but does not replace more precise evidence.
        ("in refused unread out in intact", "passed", "refused"),
        ("in damaged in refused unread out", "passed", "damaged"),
    ],
)
def test_one_replica(script: str, verdict: str, fault: str | None) -> None:
    """`in`, `out` and `down` are what the metadata says. Most other steps are results of reads.
    The script ends with the recovery timeout, unless the user interrupts the wait."""
    replicas = Replicas()
    for step in [*script.split(), "timeout"]:
        if step == "ctrl-c":
            break
        if step in ("in", "out", "down"):
            isr = [2] if step == "in" else []
            live = [] if step == "down" else [2]
            replicas.on_metadata(assigned=[2], isr=isr, live=live)
        elif step == "new-leader":
            replicas.on_leader_lost()
        elif step == "timeout":
            replicas.on_timeout()
        elif step == "refused":
            replicas.on_fault(2, ReplicaFault.REFUSED)
        else:
            replicas.on_read(2, ReplicaState(step))
    (replica,) = replicas.all
    assert (judge_replica(replica), replica.fault) == (verdict, fault)
    assert replicas.unsettled_ids == ([] if verdict == "passed" else [2])


def test_the_assigned_replicas_are_listed_even_if_no_read_begins() -> None:
    replicas = Replicas()
    replicas.on_assigned([1, 2])
    replicas.on_assigned([3, 2])
    assert [(each.broker_id, each.state) for each in replicas.all] == [(2, "unread"), (3, "unread")]


def batch(offset: int, value: bytes = b"", epoch: int = 0, count: int = 1) -> bytes:
    records = [NewRecord(key=None, value=value)] * count
    return bytes(
        build_batch(records, base_offset=Offset(offset), leader_epoch=Epoch(epoch), timestamp_ms=0)
    )


@pytest.mark.parametrize(
    ("responses", "is_equal"),
    [
        ([batch(0), b"", batch(1) + batch(2)], True),
        ([batch(0) + batch(1)[:-1], batch(1) + batch(2)], True),
        ([batch(0) + batch(1) + batch(2) + batch(3)], True),
        ([batch(0) + batch(1, b"other") + batch(2)], False),
        ([batch(0) + batch(1) + batch(2, epoch=1)], False),
    ],
    ids=["split", "cut-short", "beyond-the-marker", "value", "epoch"],
)
def test_copies_are_compared_up_to_the_marker(responses: list[bytes], is_equal: bool) -> None:
    leader = Digest(range(3))
    leader.add(batch(0) + batch(1) + batch(2))
    follower = Digest(range(3))
    for response in responses:
        assert not follower.is_complete
        follower.add(response)
    assert follower.is_complete
    assert (follower.value == leader.value) == is_equal


@pytest.mark.parametrize(
    "responses",
    [
        pytest.param([batch(5) + batch(7)], id="gap"),
        pytest.param([batch(5), batch(7)], id="gap-between-responses"),
        pytest.param([batch(5) + batch(1 << 60)], id="beyond-the-marker"),
        pytest.param([batch(5) + batch(5, count=2)], id="overlap"),
        pytest.param([batch(6)], id="starts-late"),
        pytest.param([batch(4)], id="starts-early"),
        pytest.param([batch(5, epoch=16) + batch(6)], id="epoch"),
        pytest.param([batch(5, epoch=16), batch(6)], id="epoch-between-responses"),
    ],
)
def test_offsets_or_epochs_out_of_order_are_damage(responses: list[bytes]) -> None:
    digest = Digest(range(5, 9))
    *earlier, last = responses
    for response in earlier:
        digest.add(response)
    with pytest.raises(CorruptBatchError):
        digest.add(last)


def test_a_log_may_start_inside_a_batch_and_skip_epochs() -> None:
    digest = Digest(range(5, 9))
    digest.add(batch(3, epoch=2, count=4) + batch(7, epoch=2) + batch(8, epoch=6))
    assert digest.is_complete
