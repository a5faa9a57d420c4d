"""Remembers which brokers have no authorizer, so that ACLs do not look enforced there."""

from klamm.common.clock import Clock
from klamm.common.ids import NodeId
from klamm.rpc import check_ins

BROKERS_MAX = 1_000
"""The most brokers that are remembered. Further ones count as unknown."""


class IgnoredAcls:
    """What the brokers' check-ins have told one controller."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until_ms: dict[NodeId, int] = {}

    def on_check_in(self, broker_id: NodeId, ignores_acls: bool) -> None:
        self._until_ms.pop(broker_id, None)
        if ignores_acls and (len(self._until_ms) < BROKERS_MAX or self._forget_lapsed()):
            self._until_ms[broker_id] = self._clock.monotonic_ms() + check_ins.VALID_MS

    def broker_ids(self) -> list[NodeId]:
        self._forget_lapsed()
        return sorted(self._until_ms)

    def _forget_lapsed(self) -> bool:
        """Returns whether there is room for another broker."""
        now_ms = self._clock.monotonic_ms()
        self._until_ms = {key: ms for key, ms in self._until_ms.items() if ms > now_ms}
        return len(self._until_ms) < BROKERS_MAX
