"""Says which clocks are wrong, for `klamm status` and the web console."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from klamm.common.formatting import format_count, join_names
from klamm.quorum_status.status import QuorumStatus
from klamm_tools.admin_client.health_wording import NAMES_MAX

if TYPE_CHECKING:
    from klamm.v1.quorum_pb2 import ClockReport

_UNITS_S = {"day": 86_400, "hour": 3_600, "minute": 60, "second": 1}


def clock_notes(quorum: QuorumStatus) -> list[str]:
    """Return a sentence for each wrong clock that a broker has reported to any controller."""
    reports = _reports(quorum)
    voters = {
        voter: ahead_ms
        for report in reports.values()
        for voter, ahead_ms in report.voters_ahead_ms.items()
    }
    notes = [
        f"The clock of {quorum.name(voter)} is {_difference(ahead_ms)} another voter's."
        for voter, ahead_ms in sorted(voters.items())
    ]
    wrong = [(broker, report.ahead_ms) for broker, report in reports.items() if report.ahead_ms]
    notes += [
        f"The clock of broker-{broker} is {_difference(ahead_ms)} the quorum's, so data on it may "
        "expire that much later. Correct the clock that is wrong."
        for broker, ahead_ms in wrong[:NAMES_MAX]
    ]
    if len(wrong) > NAMES_MAX:
        notes.append("The clocks of further brokers differ from the quorum's too.")
    if stalled := [f"broker-{id_}" for id_, report in reports.items() if report.is_unconfirmed]:
        notes.append(
            f"Nothing expires on {join_names(stalled, at_most=NAMES_MAX)}, because no majority of "
            "the voters has confirmed the time there. Check that brokers reach all controllers."
        )
    return notes


def _reports(quorum: QuorumStatus) -> "Mapping[int, ClockReport]":
    descriptions = (*(view.description for view in quorum.survey.views), quorum.leader_description)
    reports = {
        broker: report
        for description in descriptions
        if description is not None
        for broker, report in description.responder_clock_reports.items()
    }
    return dict(sorted(reports.items()))


def _difference(ahead_ms: int) -> str:
    """For example, `31 days ahead of`."""
    seconds = abs(ahead_ms) / 1_000
    unit = next((unit for unit, size in _UNITS_S.items() if seconds >= 2 * size), "second")
    amount = format_count(round(seconds / _UNITS_S[unit]), unit)
    return f"{amount} {'ahead of' if ahead_ms > 0 else 'behind'}"
