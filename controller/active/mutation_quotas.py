"""Limits how many partitions clients create and delete: controller_mutation_rate (KIP-599).

Each client has a token bucket that refills at the quota's rate per second. It holds at most
`controller.quota.window.num` * `controller.quota.window.size.seconds` seconds' worth of tokens.
Creating or deleting a partition costs one token. The balance can go negative, and the client must
then wait for it to recover. In *strict* mode, further changes fail with a per-topic error until
then. Older clients do not understand that error, so they only get a throttle time.

The buckets are kept only in memory. As in Kafka, they are not carried over to another controller
after a failover.
"""

from typing import NamedTuple

from klamm.common.clock import Clock
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.quotas import (
    CONTROLLER_MUTATION_RATE,
    Client,
    Limit,
    Quotas,
    limit_of,
    throttle_ms,
)

BUCKETS_MAX = 10_000
"""Maximum number of token buckets. At the limit, the half with the most tokens is dropped."""


class Bucket(NamedTuple):
    tokens: float
    """How many partitions the client may still create or delete; negative if over its quota."""
    at_ms: int
    """The time at which `tokens` was last updated."""


def refilled(bucket: Bucket | None, rate: float, window_s: float, now_ms: int) -> Bucket:
    """Return the bucket, refilled at `rate` tokens per second until `now_ms`.

    A new bucket starts out full.
    """
    full = rate * window_s
    if bucket is None:
        return Bucket(full, now_ms)
    return Bucket(min(full, bucket.tokens + rate * (now_ms - bucket.at_ms) / 1_000), now_ms)


class MutationQuotas:
    """The token buckets of all clients."""

    def __init__(self, window_s: float, clock: Clock) -> None:
        self._window_s = window_s
        self._clock = clock
        self._buckets: dict[Client, Bucket] = {}

    def take(self, limit: Limit, partitions: int) -> None:
        """Take one token for each partition; a negative number returns tokens."""
        tokens, at_ms = self._current_bucket(limit)
        if limit.shared_by not in self._buckets and len(self._buckets) >= BUCKETS_MAX:
            by_tokens = sorted(
                self._buckets.items(), key=lambda owner_and_bucket: owner_and_bucket[1].tokens
            )
            self._buckets = dict(by_tokens[: BUCKETS_MAX // 2])
        self._buckets[limit.shared_by] = Bucket(tokens - partitions, at_ms)

    def wait_ms(self, limit: Limit) -> int:
        """Return how long the client must wait until its token balance is no longer negative."""
        return throttle_ms(-self._current_bucket(limit).tokens, limit.value)

    def _current_bucket(self, limit: Limit) -> Bucket:
        bucket = self._buckets.get(limit.shared_by)
        return refilled(bucket, limit.value, self._window_s, self._clock.monotonic_ms())


class MutationQuota:
    """Charges the partitions of one request to the quota of its client."""

    def __init__(self, quotas: MutationQuotas, client: Client, *, strict: bool) -> None:
        """Create the quota for a request. With `strict`, a negative balance rejects changes."""
        self.throttle_time_ms = 0
        """How long the client should wait before its next request."""
        self._quotas = quotas
        self._client = client
        self._strict = strict
        self._limit: Limit | None = None
        self._taken = 0

    def begin(self, quotas: Quotas) -> None:
        """Start a decision under these quotas, refunding the tokens of any earlier attempt."""
        if self._limit is not None and self._taken:
            self._quotas.take(self._limit, -self._taken)
        self._taken = self.throttle_time_ms = 0
        self._limit = limit_of(quotas, CONTROLLER_MUTATION_RATE, self._client) if quotas else None

    def charge(self, partitions: int) -> None:
        """Charge for partitions that are created or deleted.

        Raises:
            ApiError: THROTTLING_QUOTA_EXCEEDED.
        """
        if self._limit is None:
            return
        if self._strict and (wait_ms := self._quotas.wait_ms(self._limit)):
            self.throttle_time_ms = wait_ms
            raise ApiError(
                ErrorCode.THROTTLING_QUOTA_EXCEEDED,
                f"the client may create or delete {self._limit.value:g} partitions per second "
                f"({CONTROLLER_MUTATION_RATE}); retry in {wait_ms} ms",
            )
        self._quotas.take(self._limit, partitions)
        self._taken += partitions
        if not self._strict:
            self.throttle_time_ms = self._quotas.wait_ms(self._limit)
