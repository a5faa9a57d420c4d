"""Services that pass their tests without faults. With the fault that shows the bug, `broken` fails,
and `repaired` passes."""

import asyncio
import gc
import inspect
from importlib import import_module

import pytest

from klamm_tools.sweep.watch import examine_data
from klamm_tools.testing import AsyncCluster, Cluster
from tests.deadline import DEADLINE_S

pytestmark = [pytest.mark.process, pytest.mark.long]

TELLING_FAULTS = {
    "billing": ("OffsetCommit", "GROUP_AUTHORIZATION_FAILED"),
    "export": ("Produce", "NOT_ENOUGH_REPLICAS"),
    "ledger": ("Produce", "NOT_ENOUGH_REPLICAS"),
    "payments": ("Produce", "response lost"),
    "receipts": ("Produce", "TOPIC_AUTHORIZATION_FAILED"),
    "shipping": ("OffsetCommit", "REBALANCE_IN_PROGRESS"),
    "signups": ("Produce", "TOPIC_AUTHORIZATION_FAILED"),
    "tenants": ("CreateTopics", "response lost"),
    "thumbnails": ("Produce", "TOPIC_AUTHORIZATION_FAILED"),
    "transfers": ("Produce", "TOPIC_AUTHORIZATION_FAILED"),
}
"""What happens to the first request of a service with this API. Its `client.id` is its name."""


REFUSED = "the Produce got TOPIC_AUTHORIZATION_FAILED."
VERDICTS = {
    "billing": "billing could not commit offset 1 of orders-0, because the request got "
    "GROUP_AUTHORIZATION_FAILED. Its client billing then read again from offset 0.",
    "export": 'export is missing "alice": the Produce got NOT_ENOUGH_REPLICAS.',
    "ledger": '"opened" at offset 2, after later records, "credited" and "closed": its first '
    "Produce got NOT_ENOUGH_REPLICAS.",
    "payments": '"alice: 5 €" at offset 0, and an identical record is at offset 1, created ',
    "receipts": f' is missing "alice": {REFUSED}',
    "shipping": "-0, because the request got REBALANCE_IN_PROGRESS. Its client shipping then read "
    "again from offset 0.",
    "signups": f' is missing "alice": {REFUSED}',
    "tenants": "",
    "thumbnails": f'thumbnails is missing "cat.png": {REFUSED}',
    "transfers": f' is missing "5 €": {REFUSED}',
}
"""What is said about the data after that. Of topics, nothing is said."""


def run_test(kafka: Cluster, service: str, variant: str) -> None:
    """Run the test of a service for its variant `broken` or `repaired`."""
    module = import_module(f"tests.sweep.services.{service}")
    [test] = [value for name, value in vars(module).items() if name.startswith("test_")]
    if inspect.iscoroutinefunction(test):
        asyncio.run(test(AsyncCluster(kafka), getattr(module, variant)))
    else:
        test(kafka, getattr(module, variant))


@pytest.mark.parametrize("service", TELLING_FAULTS)
def test_one_fault_shows_the_bug(
    kafka: Cluster, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("klamm_tools.sweep.watch.READ_S", DEADLINE_S)
    api, then = TELLING_FAULTS[service]
    for variant in ("broken", "repaired"):
        run_test(kafka, service, variant)
        assert examine_data(kafka) == []
        kafka.reset()
    fault = kafka.fault(api, client_id=service, then=then)
    with pytest.raises(AssertionError):
        run_test(kafka, service, "broken")
    assert fault.hits == 1
    lines = examine_data(kafka)
    assert len(lines) == bool(VERDICTS[service])
    assert VERDICTS[service] in "".join(lines)
    gc.collect()  # The error has the clients of the service, which could create its topics again.
    kafka.reset()
    kafka.fault(api, client_id=service, then=then)
    run_test(kafka, service, "repaired")
