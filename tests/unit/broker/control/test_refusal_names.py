"""The names of errors in responses of controllers."""

import pytest

from broker.control.snapshots import raise_if_refused
from klamm.rpc.status import ConnectionLostError
from klamm.v1 import quorum_pb2 as pb


@pytest.mark.slow
def test_an_unknown_error_of_a_newer_controller_is_shown_as_a_number() -> None:
    wire = pb.FetchResponse.FromString(b"\x08\x63")  # error: 99
    with pytest.raises(ConnectionLostError, match="host:1 rejected the request: 99"):
        raise_if_refused(wire.error, "host:1")
    with pytest.raises(ConnectionLostError, match="QUORUM_ERROR_SNAPSHOT_NOT_FOUND"):
        raise_if_refused(pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND, "host:1")
