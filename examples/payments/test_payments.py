import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from payments import DONE, DUE

from klamm_tools.testing import Cluster

COUNT = 100
SERVICE = Path(__file__).with_name("payments.py")


@contextmanager
def serving(kafka: Cluster) -> Iterator[None]:
    """Run the service in a process, and kill it at the end."""
    process = subprocess.Popen([sys.executable, SERVICE, kafka.bootstrap_servers])
    try:
        yield
    finally:
        process.kill()
        process.wait()


def test_each_payment_is_made_once(kafka: Cluster) -> None:
    for topic in (DUE, DONE):
        kafka.create_topic(topic, partitions=2)
    due = [f"payment {number}" for number in range(COUNT)]
    kafka.produce(DUE, *due[: COUNT // 2])
    with serving(kafka):
        kafka.until(lambda: kafka.records(DONE) != [], "the first payments")
    kafka.produce(DUE, *due[COUNT // 2 :])
    with serving(kafka), kafka.killed(kafka.leader(DONE)):
        kafka.until(lambda: len(kafka.records(DONE)) >= COUNT, "all payments")
    assert sorted(kafka.records(DONE)) == sorted(f"{payment} paid" for payment in due)


def test_a_payment_is_made_once_although_responses_are_lost(kafka: Cluster) -> None:
    for topic in (DUE, DONE):
        kafka.create_topic(topic, partitions=2)
    kafka.produce(DUE, "payment")
    apis = ("Produce", "TxnOffsetCommit", "EndTxn")
    faults = [kafka.fault(api, transactional_id="payments", then="response lost") for api in apis]
    with serving(kafka):
        for fault in faults:
            fault.wait()
        kafka.wait_for_group("payments")
    assert kafka.records(DONE) == ["payment paid"]
