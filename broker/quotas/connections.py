"""Limits the rate of new connections (KIP-612).

- A connection that exceeds its IP address's `connection_creation_rate` quota is accepted, held for
  the throttle time without being served, and then closed.
- A connection that exceeds the broker's `max.connection.creation.rate` is served after a delay.
"""

from collections.abc import Mapping

from broker.quotas.rate import Rate, Rates, Windows
from klamm.config.listeners import normalize_address
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.quotas import CONNECTION_CREATION_RATE, DEFAULT, IP


class ConnectionQuotas:
    def __init__(self, windows: Windows | None = None) -> None:
        self._windows = windows or Windows()
        self._broker_rate = Rate(self._windows)
        self._limits: Mapping[str, float] = {}
        """Limits by IP address."""
        self._rates: Rates[str] = Rates(self._windows)

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        """Called by the metadata loader with each new image."""
        if delta.quotas_changed:
            self._limits = {
                normalize_address(name): quotas[CONNECTION_CREATION_RATE]
                for ((kind, name), *_), quotas in image.quotas.items()
                if kind == IP and CONNECTION_CREATION_RATE in quotas
            }

    def ip_throttle_ms(self, host: str, now_ms: int) -> int:
        """Count a new connection from an address. Returns 0, or for how many ms the address is over
        its limit, in which case the connection is not counted."""
        if not self._limits:
            return 0
        address = normalize_address(host)
        limit = self._limits.get(address, self._limits.get(DEFAULT))
        if limit is None:
            return 0
        rate = self._rates.get_or_create(address, now_ms)
        wait_ms = min(rate.wait_ms(limit, now_ms, 1), self._wait_ms_max)
        if not wait_ms:
            rate.record(1, now_ms)
        return wait_ms

    def wait_ms(self, now_ms: int, rate_max: float) -> int:
        """Count a new connection to the broker. Returns how many ms it has to wait.

        Args:
            rate_max: New connections per second from all clients together.
        """
        self._broker_rate.record(1, now_ms)
        return min(self._broker_rate.wait_ms(rate_max, now_ms), self._wait_ms_max)

    @property
    def _wait_ms_max(self) -> int:
        return self._windows.samples * self._windows.size_ms
