"""Keeps a check's interruptions for its report, in limited memory."""

from collections import deque
from collections.abc import Iterable

from klamm_tools.verify.report import Incident

INCIDENTS_MAX = 1_000
"""The report keeps this many of the latest failovers, and as many of the latest other pauses."""


class IncidentLog:
    """The latest interruptions that have ended. Mere pauses never displace a failover."""

    def __init__(self) -> None:
        self._failovers = deque[Incident](maxlen=INCIDENTS_MAX)
        self._pauses = deque[Incident](maxlen=INCIDENTS_MAX)
        self._count = 0

    def extend(self, incidents: Iterable[Incident]) -> None:
        for incident in incidents:
            (self._failovers if incident.is_failover else self._pauses).append(incident)
            self._count += 1

    @property
    def kept(self) -> list[Incident]:
        return [*self._failovers, *self._pauses]

    @property
    def omitted_count(self) -> int:
        return self._count - len(self._failovers) - len(self._pauses)
