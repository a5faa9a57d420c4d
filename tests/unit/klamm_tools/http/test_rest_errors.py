"""The status of a REST request says whether its change may have happened."""

import pytest

from klamm.common.errors import (
    NOTHING_CHANGED,
    ApiError,
    CommitUnknownError,
    ErrorCode,
    UnreachableError,
)
from klamm_tools.http.rest.cluster import status_of


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "status"),
    [
        (ApiError(ErrorCode.TOPIC_ALREADY_EXISTS, "it exists"), 400),
        (ApiError(ErrorCode.REQUEST_TIMED_OUT, f"{NOTHING_CHANGED}: no active controller"), 503),
        (UnreachableError("no broker responds"), 503),
        (CommitUnknownError("the response was lost"), 504),
    ],
)
def test_only_an_unknown_outcome_has_status_504(error: Exception, status: int) -> None:
    assert status_of(error)[0] == status
