"""Compare-and-set for topics: the `if_unchanged_since` condition on admin requests.

    request ──check──▶ its changes, and a TopicsAlteredRecord ──replay──▶ image.unchanged_since
                ▲                                                                  │
                └──────────────────────────────────────────────────────────────────┘

See docs/decisions/073-compare-and-set.md.
"""

from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Offset
from klamm.metadata.records import TopicsAlteredRecord


def check_in_log(if_unchanged_since: Offset, log_end_offset: Offset) -> None:
    """Reject an offset beyond the end of the log, which would make the condition always true.

    Raises:
        ApiError: OFFSET_OUT_OF_RANGE.
    """
    if if_unchanged_since > log_end_offset:
        raise ApiError(
            ErrorCode.OFFSET_OUT_OF_RANGE,
            f"if_unchanged_since is beyond the end of the metadata log: must be at most "
            f"{log_end_offset}, got {if_unchanged_since}",
        )


def check(view: View, topic: str, if_unchanged_since: Offset | None) -> None:
    """Check that a topic has not changed since the offset `if_unchanged_since`.

    The check passes if there is no condition or no such topic. `view` is the state before the
    request, so all the items for one topic get the same result.

    Raises:
        ApiError: INVALID_UPDATE_VERSION: an administrator has created or changed the topic since.
    """
    if if_unchanged_since is None:
        return
    unchanged_since = view.image.unchanged_since.get(topic)
    if unchanged_since is not None and unchanged_since > if_unchanged_since:
        raise ApiError(
            ErrorCode.INVALID_UPDATE_VERSION,
            f"topic {topic!r} was created or changed between offsets {if_unchanged_since} and "
            f"{unchanged_since}: read it again",
        )


class AlteredTopics:
    """Collects the topics that count as changed by one request."""

    def __init__(self, if_unchanged_since: Offset | None) -> None:
        self._is_conditional = if_unchanged_since is not None
        self._names: dict[str, None] = {}

    def add(self, topic: str, *, has_new_values: bool) -> None:
        """Record that the request succeeded for this topic.

        A conditional request counts as a change even if no values differ. That lets a caller
        invalidate an earlier conditional request that is still in flight.
        """
        if has_new_values or self._is_conditional:
            self._names[topic] = None

    def records(self) -> tuple[TopicsAlteredRecord, ...]:
        """Return the TopicsAlteredRecord, if any, to append after the request's other records."""
        return (TopicsAlteredRecord(tuple(self._names)),) if self._names else ()
