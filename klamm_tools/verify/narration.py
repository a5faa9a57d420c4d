"""Decides what to say about interruptions while a check runs. Does no I/O and reads no clock.

Every failover gets its own line at once. An overloaded cluster also pauses many times a minute
without a leader change, which would push the failovers off the screen. So such pauses get only a
few lines in each period, and the rest are summed up when it ends.

All times are milliseconds since the start of the check.
"""

from collections.abc import Callable, Iterable, Sequence

from klamm_tools.verify import report
from klamm_tools.verify.report import Incident, Subject

ANNOUNCE_AFTER_MS = 1_000
"""A shorter interruption is mentioned only once it has ended."""

ALWAYS_ANNOUNCE_AFTER_MS = 5_000
"""An interruption this long is announced even if the period's lines are used up."""

GATHER_DELAYS_MS = 1_500
"""How long a pause without a leader change waits for others to share its line. One slow broker
delays many partitions, but they do not all resume at the same moment."""

PERIOD_MS = 60_000

PAUSE_LINES_MAX = 6
"""After this many lines about pauses in one period, further pauses are only summed up."""

_WHY_DELAYED = "Such pauses are common during a failover, and do not affect the verdict."


class Narrator:
    """Turns a check's interruptions into sentences. `name_controller` maps an id to a name."""

    def __init__(self, name_controller: Callable[[int], str]) -> None:
        self._name_controller = name_controller
        self._stalled: set[tuple[Subject, int]] = set()
        """The interruptions that were announced and have not ended, each with its start time. A
        pause may be reported as ended only after the next one has been announced."""
        self._delays: list[Incident] = []
        """The pauses without a leader change that will be described at `_delays_due_ms`."""
        self._delays_due_ms = 0
        self._has_explained_delays = False
        self._period_end_ms = 0
        self._line_count = 0
        """The number of lines about pauses in the current period."""
        self._unmentioned: list[Incident] = []
        """The pauses that will be summed up when the current period ends."""

    def update(
        self,
        now_ms: int,
        ended: Iterable[Incident],
        ongoing: Iterable[Incident],
        *,
        is_last: bool = False,
    ) -> list[str]:
        """Return the sentences that are due.

        Args:
            ended: The interruptions that have ended since the previous call.
            ongoing: All interruptions that have not ended yet.
            is_last: Whether the check is over, so that nothing may be held back.
        """
        if not self._delays:
            self._delays_due_ms = now_ms + GATHER_DELAYS_MS
        news = [incident for incident in ended if self._is_news(incident)]
        self._delays += [incident for incident in news if incident.is_delay]
        started = self._take_started(ongoing)
        sentences = []
        # A partition's earlier pause has to come before the news that it has stopped.
        if self._delays and (started or is_last or now_ms >= self._delays_due_ms):
            sentences += self._describe_pauses(self._delays, now_ms)
            self._delays.clear()
            if not self._has_explained_delays:
                self._has_explained_delays = True
                sentences.append(_WHY_DELAYED)
        failovers = [incident for incident in news if incident.is_failover]
        sentences += report.describe_incidents(failovers, self._name_controller)
        others = [each for each in news if not each.is_failover and not each.is_delay]
        sentences += self._describe_pauses([*others, *started], now_ms)
        if is_last or now_ms >= self._period_end_ms:
            if self._unmentioned:
                sentences.append(report.sum_up_pauses(self._unmentioned))
            self._unmentioned.clear()
            self._line_count = 0
        return sentences

    @property
    def _has_lines_left(self) -> bool:
        return self._line_count < PAUSE_LINES_MAX

    def _is_news(self, ended: Incident) -> bool:
        """Return whether to describe an interruption. If not, keep it for the period's sum."""
        was_announced = _key(ended) in self._stalled
        self._stalled.discard(_key(ended))
        if ended.is_failover or was_announced or self._has_lines_left:
            return True
        self._unmentioned.append(ended)
        return False

    def _take_started(self, ongoing: Iterable[Incident]) -> list[Incident]:
        threshold_ms = ANNOUNCE_AFTER_MS if self._has_lines_left else ALWAYS_ANNOUNCE_AFTER_MS
        started = [
            incident
            for incident in ongoing
            if incident.interruption.duration_ms >= threshold_ms
            and _key(incident) not in self._stalled
        ]
        self._stalled.update(map(_key, started))
        return started

    def _describe_pauses(self, pauses: Sequence[Incident], now_ms: int) -> list[str]:
        sentences = list(report.describe_incidents(pauses, self._name_controller))
        if sentences and not self._line_count:
            self._period_end_ms = now_ms + PERIOD_MS
        self._line_count += len(sentences)
        return sentences


def _key(incident: Incident) -> tuple[Subject, int]:
    return incident.subject, incident.interruption.start_ms
