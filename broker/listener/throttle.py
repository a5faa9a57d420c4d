"""Delays clients that exceed their quotas.

The broker sends the response immediately with a throttle time, and then stops reading from the
connection for that long (KIP-219). Requests that have already arrived also wait, as they would in
Kafka, which handles one request per connection at a time.

Followers' fetches and coordinators' transaction markers are exempt from client quotas. A Produce
request with acks=0 has no response, so only its bytes are counted.
"""

from copy import copy
from dataclasses import dataclass
from typing import Any

from broker.api.context import AnyResponse, BrokerServices, RequestContext
from broker.api.fetch import is_follower
from klamm.metadata.quotas import (
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    Client,
    client_of,
)
from klamm.protocol.api import ApiKey
from klamm.telemetry.metrics import BROKER_THROTTLED

LABELED_CLIENTS_MAX = 100
"""How many clients get their own metrics. The others are counted together."""

OTHER_CLIENTS = Client("", "(others)")


@dataclass(slots=True, eq=False)
class Charge:
    """What one request adds to its client's quota usage."""

    client: Client
    api: ApiKey
    produce_wait_ms: int
    """How long the client has to wait because of the bytes that it has produced, including this
    request."""
    busy_s: float = 0.0
    """Time that the request has taken on the event loop, without waiting."""


class Throttle:
    """The quotas of one broker's clients."""

    def __init__(self, services: BrokerServices) -> None:
        self._quotas = services.quotas
        self._clock = services.clock
        self._labeled_clients: set[Client] = set()

    # Any: the request's class depends on the API.
    def begin(self, context: RequestContext, request: Any, size_bytes: int) -> Charge | None:
        """Count a new request. Returns None if no quota applies to it."""
        api = context.api_key
        client = client_of(context.principal, context.client_id)
        if not self._quotas.limits(client) or api is ApiKey.WRITE_TXN_MARKERS:
            return None
        if api is ApiKey.FETCH and is_follower(request):
            return None
        wait_ms = 0
        if api is ApiKey.PRODUCE:
            now_ms = self._clock.monotonic_ms()
            wait_ms = self._quotas.record(PRODUCER_BYTE_RATE, client, size_bytes, now_ms)
        return Charge(client, api, wait_ms)

    def count_completed(self, charge: Charge, response: AnyResponse) -> tuple[AnyResponse, int]:
        """Count a completed request. Returns the response with its `throttle_time_ms`, and that
        time."""
        client = charge.client
        now_ms = self._clock.monotonic_ms()
        handler_key = CONSUMER_BYTE_RATE if charge.api is ApiKey.FETCH else CONTROLLER_MUTATION_RATE
        wait_ms_by_quota = {
            PRODUCER_BYTE_RATE: charge.produce_wait_ms,
            handler_key: getattr(response, "throttle_time_ms", 0),  # Set by the handler.
        }
        if response is not None:
            percent = 100 * charge.busy_s
            wait_ms_by_quota[REQUEST_PERCENTAGE] = self._quotas.record(
                REQUEST_PERCENTAGE, client, percent, now_ms
            )
        key = max(wait_ms_by_quota, key=wait_ms_by_quota.__getitem__)
        wait_ms = wait_ms_by_quota[key]
        if not wait_ms:
            return response, 0
        self._record_metric(key, client, wait_ms)
        return _with_throttle_time(response, wait_ms), wait_ms

    def _record_metric(self, key: str, client: Client, wait_ms: int) -> None:
        if (
            client not in self._labeled_clients
            and len(self._labeled_clients) >= LABELED_CLIENTS_MAX
        ):
            client = OTHER_CLIENTS
        self._labeled_clients.add(client)
        BROKER_THROTTLED.labels(key, *client).inc(wait_ms / 1_000)


def _with_throttle_time(response: AnyResponse, wait_ms: int) -> AnyResponse:
    """A copy of the response with `throttle_time_ms`, if it has that field. A copy, because some
    responses are cached."""
    if not hasattr(response, "throttle_time_ms"):
        return response
    throttled: Any = copy(response)
    throttled.throttle_time_ms = wait_ms
    result: AnyResponse = throttled
    return result
