"""Decides which failed tests with real processes are run a second time.

With three clusters on two cores, any timeout may be missed. Nothing else is repeated: a second
attempt that passes would hide a lost record.
"""

import re

import grpc
import pytest
from confluent_kafka import KafkaException

from klamm.common.errors import CommitUnknownError, KlammError, UnreachableError

_TIMEOUT = re.compile("Timeout|TimedOut|TIMED_OUT|DEADLINE_EXCEEDED")
"""Matches the names that Python, HTTP clients, Kafka clients and gRPC have for a timeout."""


def is_timeout(error: BaseException | None) -> bool:
    """Whether an error only says that something took too long.

    It does not if it was raised while a failed `assert` was under way, as by a client that is
    closed in a `finally`.
    """
    if error is None or _follows_assert(error):
        return False
    match error:
        case BaseExceptionGroup():
            return all(map(is_timeout, error.exceptions))
        case KlammError():  # Klamm's clients end with these two if no node responds in time.
            no_response = type(error) in (UnreachableError, CommitUnknownError)
            return no_response or is_timeout(error.__context__)
        case KafkaException():
            name = str(error)
        case grpc.Call() | grpc.aio.AioRpcError():
            name = error.code().name
        case _:
            name = type(error).__name__
    return _TIMEOUT.search(name) is not None


def _follows_assert(error: BaseException | None) -> bool:
    failed = isinstance(error, (AssertionError, pytest.fail.Exception))
    return failed or (error is not None and _follows_assert(error.__context__))
