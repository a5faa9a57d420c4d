"""Tracks usage against user and client id quotas (KIP-13, KIP-55, KIP-124).

Clients that share a quota are measured together.
"""

from collections.abc import Mapping
from math import inf

from broker.quotas.rate import Rates, Windows
from klamm.common.persistent_map import Map
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.quotas import (
    CLIENT_QUOTAS,
    REQUEST_PERCENTAGE,
    Client,
    Limit,
    limit_of,
)
from klamm.metadata.records import QuotaEntity

CLIENTS_MAX = 10_000
"""How many clients have their limits cached."""


class ClientQuotas:
    def __init__(self, windows: Windows | None = None) -> None:
        self.has_quotas = False
        """Whether any client quota is set. If not, callers skip all other methods."""
        self._windows = windows or Windows()
        self._quotas: Map[QuotaEntity, Map[str, float]] = Map()
        self._limits: dict[Client, Mapping[str, Limit]] = {}
        """Cached limits; cleared when quotas change."""
        self._rates: Rates[tuple[str, Client]] = Rates(self._windows)

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        """Called by the metadata loader with each new image."""
        if delta.quotas_changed:
            self._quotas = image.quotas
            self._limits.clear()
            self.has_quotas = any(
                not CLIENT_QUOTAS.isdisjoint(quota) for quota in image.quotas.values()
            )

    def limits(self, client: Client) -> Mapping[str, Limit]:
        """Returns the limits of a client by quota; empty if it has none."""
        limits = self._limits.get(client)
        if limits is None:
            if len(self._limits) >= CLIENTS_MAX:
                self._limits.clear()
            candidates = ((key, limit_of(self._quotas, key, client)) for key in CLIENT_QUOTAS)
            limits = {key: limit for key, limit in candidates if limit is not None}
            self._limits[client] = limits
        return limits

    def record(self, key: str, client: Client, amount: float, now_ms: int) -> int:
        """Add to a client's usage of a quota. Returns how long the client now has to wait, in
        ms."""
        limit = self.limits(client).get(key)
        if limit is None:
            return 0
        rate = self._rates.get_or_create((key, limit.shared_by), now_ms)
        rate.record(amount, now_ms)
        wait_ms = rate.wait_ms(limit.value, now_ms)
        if key == REQUEST_PERCENTAGE:  # Do not block a client for long after one expensive request.
            wait_ms = min(wait_ms, self._windows.size_ms)
        return wait_ms

    def remaining(self, key: str, client: Client, now_ms: int) -> float:
        """Returns how much a client may use now without having to wait; at least 1, so that it
        makes progress."""
        limit = self.limits(client).get(key)
        if limit is None:
            return inf
        return max(
            1.0,
            self._rates.get_or_create((key, limit.shared_by), now_ms).remaining(
                limit.value, now_ms
            ),
        )
