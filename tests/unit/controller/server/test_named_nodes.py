"""A request without an id does not mean node 0."""

import pytest

from controller.server import validation
from klamm.v1 import admin_pb2 as admin
from klamm.v1.records_pb2 import Endpoint, Voter


def test_unregister_broker() -> None:
    empty = admin.UnregisterBrokerRequest()
    assert validation.unregister_broker(empty) == {"broker_id": "is required"}
    assert not validation.unregister_broker(admin.UnregisterBrokerRequest(broker_id=0))


def test_transfer_leadership() -> None:
    empty = admin.TransferLeadershipRequest()
    assert validation.transfer_leadership(empty) == {"voter_id": "is required"}
    assert not validation.transfer_leadership(admin.TransferLeadershipRequest(voter_id=0))


@pytest.mark.parametrize("change", ["add", "remove", "replace", "update"])
@pytest.mark.parametrize(
    ("voter", "is_named"),
    [(Voter(), False), (Voter(voter_id=0), True), (Voter(directory_id=b"d" * 16), False)],
)
def test_change_voters(change: str, voter: Voter, is_named: bool) -> None:
    request = admin.ChangeVotersRequest()
    getattr(request, change).CopyFrom(voter)
    getattr(request, change).endpoint.CopyFrom(Endpoint(host="controller", port=9093))
    expected = {} if is_named else {f"{change}.voter_id": "is required"}
    assert validation.change_voters(request) == expected
