"""Errors are converted to gRPC statuses and back."""

from base64 import b64encode
from urllib.parse import quote

import grpc
import grpc.aio
import pytest
from grpc_status import rpc_status

from klamm.common.errors import (
    API_MESSAGE_CHARACTERS_MAX,
    ApiError,
    CommitUnknownError,
    ErrorCode,
    IndefiniteError,
    KlammError,
    NoSpaceError,
    NotControllerError,
    OverloadedError,
    UnflushedError,
    UnreachableError,
)
from klamm.common.ids import Epoch, NodeId, Offset
from klamm.rpc import status
from klamm.rpc.status import (
    BadRequestError,
    CompactedError,
    ConnectionLostError,
    HintedNotControllerError,
)

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
RESOURCE_EXHAUSTED = grpc.StatusCode.RESOURCE_EXHAUSTED


def convert(error: KlammError, leader_address: str = "") -> KlammError:
    wire = rpc_status.to_status(status.to_status(error, leader_address))
    return status.from_call(
        grpc.aio.AioRpcError(
            wire.code,
            grpc.aio.Metadata(),
            grpc.aio.Metadata(*wire.trailing_metadata),
            details=wire.details,
        )
    )


@pytest.mark.parametrize(
    "error",
    [
        ApiError(ErrorCode.STALE_BROKER_EPOCH, "broker 1 has epoch 9"),
        BadRequestError(
            {"topics": "at most 1000 are allowed, got 1001", "timeout_ms": "is negative"}
        ),
        OverloadedError("INBOX_MAX"),
        CompactedError(Offset(42)),
        UnreachableError("no leader"),
        CommitUnknownError("may yet commit"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_can_be_converted_and_restored(error: KlammError) -> None:
    back = convert(error)
    assert type(back) is type(error)
    assert str(back) == str(error)
    assert isinstance(back, IndefiniteError) is isinstance(error, IndefiniteError)


@pytest.mark.parametrize("error", [NoSpaceError("a.log"), UnflushedError("a.log")], ids=repr)
def test_after_a_disk_error_the_outcome_of_a_call_is_unknown(error: KlammError) -> None:
    assert type(convert(error)) is CommitUnknownError


@pytest.mark.parametrize("resource", ["CLUSTER", "GROUP", "TOPIC"])
def test_a_call_that_acls_forbid_fails_with_permission_denied(resource: str) -> None:
    error = ApiError(ErrorCode[f"{resource}_AUTHORIZATION_FAILED"], "no ACL allows it")
    assert rpc_status.to_status(status.to_status(error)).code is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.parametrize("code", sorted(set(ErrorCode) - {ErrorCode.NOT_CONTROLLER}))
def test_every_kafka_error_has_its_code(code: ErrorCode) -> None:
    back = convert(ApiError(code, "why"))
    assert isinstance(back, ApiError)
    assert (back.code, back.message) == (code, "why")


def test_a_refusal_names_the_leader_and_its_address() -> None:
    back = convert(NotControllerError(NodeId(3), Epoch(7)), "10.0.0.3:9093")
    assert isinstance(back, HintedNotControllerError)
    assert (back.leader, back.epoch, back.address) == (3, 7, "10.0.0.3:9093")


def test_the_details_of_many_errors_are_limited() -> None:
    back = convert(BadRequestError({f"topics[{row}]": "bad" for row in range(1_000)}))
    assert isinstance(back, BadRequestError)
    *listed, rest = back.violations.items()
    assert listed[0] == ("topics[0]", "bad")
    assert rest == ("…", f"{1_000 - len(listed)} more are invalid")


@pytest.mark.parametrize("text", ["x", "x" * 300, "%" * 9_000, "😀" * 9_000], ids=len)
def test_a_status_fits_the_trailers_that_any_client_accepts(text: str) -> None:
    for error in (
        BadRequestError({f"{row}{text}": text for row in range(1_000)}),
        ApiError(ErrorCode.INVALID_CONFIG, text),
        OverloadedError(text),
    ):
        sent = status.to_status(error)
        assert len(quote(sent.message)) + len(b64encode(sent.SerializeToString())) < 7_800
        assert text[0] in str(convert(error))


def test_an_unresolved_name_suggests_the_other_resolver() -> None:
    error = UnreachableError("UNAVAILABLE: DNS resolution failed for nas.local:9093")
    assert "GRPC_DNS_RESOLVER=native" in status.problem(error)


def test_long_messages_are_cut() -> None:
    """Kafka's strings have up to 32,767 bytes, and a request may have thousands of invalid
    parts."""
    error = ApiError(ErrorCode.INVALID_CONFIG, "ü" * 40_000)
    assert len(error.message) == API_MESSAGE_CHARACTERS_MAX
    assert error.message.endswith("ü…")
    assert ApiError(ErrorCode.INVALID_CONFIG, "why").message == "why"
    whole = "x" * API_MESSAGE_CHARACTERS_MAX
    assert ApiError(ErrorCode.INVALID_CONFIG, whole).message == whole


@pytest.mark.parametrize(
    ("code", "details", "kind"),
    [
        # No handler has got the request.
        (UNAVAILABLE, "failed to connect to all addresses; last error: …", UnreachableError),
        (UNAVAILABLE, "errors resolving no.such.host:9093: …", UnreachableError),
        (grpc.StatusCode.CANCELLED, "CANCELLED", UnreachableError),
        (
            UNAVAILABLE,
            "Stream removed (RST_STREAM (Received RST_STREAM with error code 7))",
            OverloadedError,
        ),
        (RESOURCE_EXHAUSTED, "CLIENT: Sent message larger than max (5 vs. 4)", ApiError),
        (RESOURCE_EXHAUSTED, "SERVER: Received message larger than max (5 vs. 4)", ApiError),
        (grpc.StatusCode.UNIMPLEMENTED, "Method not found!", ApiError),
        # A handler may have got the request.
        (UNAVAILABLE, "Socket closed", ConnectionLostError),
        (grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", ConnectionLostError),
        (grpc.StatusCode.UNKNOWN, "Unexpected <class 'KeyError'>", ConnectionLostError),
        (
            RESOURCE_EXHAUSTED,
            "Stream removed (CLIENT: Received message larger than max (5 vs. 4))",
            ConnectionLostError,
        ),
        (
            RESOURCE_EXHAUSTED,
            "SERVER: Sent message larger than max (5 vs. 4)",
            ConnectionLostError,
        ),
    ],
)
def test_errors_of_the_connection(
    code: grpc.StatusCode, details: str, kind: type[KlammError]
) -> None:
    error = grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details=details)
    assert type(status.from_call(error)) is kind


def test_an_abandoned_attempt_to_connect_is_described_in_plain_words() -> None:
    error = UnreachableError(
        "UNAVAILABLE: failed to connect to all addresses; last error: "
        "UNKNOWN: ipv4:172.18.0.2:9093: tcp handshaker shutdown"
    )
    assert status.problem(error) == "timed out while connecting"
