"""Tracks recently fenced brokers, which Metadata responses keep listing for a while.

A broker that shut down cleanly is dropped immediately. Its partitions have already moved, and
kafka-python's admin client fails if it picks a listed broker that is gone.
"""

from klamm.common.clock import Clock
from klamm.common.ids import NodeId
from klamm.metadata.image import MetadataImage

RECENTLY_FENCED_MS = 3_000
"""How long Metadata responses still include a fenced broker."""


class RecentlyFenced:
    """The recently fenced brokers, as one broker has seen them in the metadata."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._fenced_at_ms: dict[NodeId, int] = {}

    def on_metadata(self, previous_image: MetadataImage, image: MetadataImage) -> None:
        """Compare a new metadata image with the one before."""
        now_ms = self._clock.monotonic_ms()
        for broker_id, previous in previous_image.brokers.items():
            current = image.brokers.get(broker_id)
            if current is None:
                self._fenced_at_ms.pop(broker_id, None)
            elif current.fenced and not previous.fenced and not current.in_controlled_shutdown:
                self._fenced_at_ms[broker_id] = now_ms

    def broker_ids(self, image: MetadataImage) -> tuple[NodeId, ...]:
        """The recently fenced brokers, ordered by id."""
        since_ms = self._clock.monotonic_ms() - RECENTLY_FENCED_MS
        if self._fenced_at_ms:
            self._fenced_at_ms = {
                broker_id: at_ms
                for broker_id, at_ms in self._fenced_at_ms.items()
                if at_ms >= since_ms and image.brokers[broker_id].fenced
            }
        return tuple(sorted(self._fenced_at_ms))
