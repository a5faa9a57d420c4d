"""The names of errors in responses of controllers."""

from broker.control.snapshots import refusal_name
from klamm.v1 import quorum_pb2 as pb


def test_an_unknown_error_of_a_newer_controller_is_shown_as_a_number() -> None:
    wire = pb.FetchResponse.FromString(b"\x08\x63")  # error: 99
    assert refusal_name(wire.error) == "99"
    assert refusal_name(pb.QUORUM_ERROR_OVERLOADED) == "QUORUM_ERROR_OVERLOADED"
