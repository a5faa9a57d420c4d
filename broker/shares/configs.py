"""The share group configs that control record delivery."""

from collections.abc import Mapping
from typing import NamedTuple

from broker.groups.configs import values_of
from broker.shares.deliveries import DeliveryLimits
from klamm.config.broker import BrokerConfig
from klamm.config.group_keys import (
    DEAD_LETTER_COPY,
    DEAD_LETTER_TOPIC,
    GROUP_KEYS,
    SHARE_DELIVERY_LIMIT,
    SHARE_ISOLATION,
    SHARE_LOCK_DURATION,
    SHARE_LOCKS_MAX,
    SHARE_OFFSET_RESET,
    SHARE_RENEW,
    offset_reset,
)
from klamm.protocol.messages.list_offsets import EARLIEST, LATEST


class ShareConfigs(NamedTuple):
    limits: DeliveryLimits
    is_read_committed: bool
    """Whether records of open and aborted transactions are left out."""
    offset_reset: str | int
    """See `klamm.config.group_keys.offset_reset`."""
    dead_letters_topic: str
    """Empty if there is none."""
    copies_dead_letters: bool

    def reset_timestamp(self, now_ms: int) -> int:
        """Return the timestamp for a ListOffsets request that finds where the group starts."""
        if isinstance(self.offset_reset, int):
            return max(0, now_ms - self.offset_reset)  # Negative timestamps have other meanings.
        return EARLIEST if self.offset_reset == "earliest" else LATEST


def share_configs(overrides: Mapping[str, str], config: BrokerConfig) -> ShareConfigs:
    """Resolve the configs of a group with these config `overrides`."""

    def string(name: str) -> str:
        key = GROUP_KEYS[name]
        return key.parse_string(overrides.get(name, key.default or ""))

    def boolean(name: str) -> bool:
        key = GROUP_KEYS[name]
        return key.parse_boolean(overrides.get(name, key.default or ""))

    values = values_of(overrides, config)
    topic = string(DEAD_LETTER_TOPIC)
    return ShareConfigs(
        DeliveryLimits(
            lock_ms=values[SHARE_LOCK_DURATION],
            deliveries_max=values[SHARE_DELIVERY_LIMIT],
            locks_max=values[SHARE_LOCKS_MAX],
            allows_renewal=boolean(SHARE_RENEW),
            has_dead_letters=bool(topic),
        ),
        is_read_committed=string(SHARE_ISOLATION) == "read_committed",
        offset_reset=offset_reset(string(SHARE_OFFSET_RESET)),
        dead_letters_topic=topic,
        copies_dead_letters=boolean(DEAD_LETTER_COPY),
    )
