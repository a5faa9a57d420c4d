"""Which outages follow from the events of nodes and from the metadata log."""

import pytest

from klamm_tools.admin_client.history.node_events import NodeEvent, NodeEventKind
from klamm_tools.admin_client.history.outages import Notice, Outages, Phase
from klamm_tools.admin_client.history.wording import duration_text

VERBS = {
    "kill": NodeEventKind.KILLED,
    "start": NodeEventKind.STARTED,
    "cut": NodeEventKind.CUT_OFF,
    "heal": NodeEventKind.RECONNECTED,
}
IDLE = "500 election, 1000 no-op"

STORIES = {
    "a minority fails": (f"{IDLE}, 1100 kill a, 1200 election", ""),
    "the outage begins with the second failure": (
        (
            f"{IDLE}, 1100 kill a, 1200 kill b, 1500 no-op, 5000 kill c, 6000 start b, "
            "9000 start a, 9200 election"
        ),
        "MAJORITY_LOST, MAJORITY_BACK, 8.0 s",
    ),
    "one controller reaches both others": (f"{IDLE}, 1100 cut a b, 1500 no-op", ""),
    "cuts overlap": (
        f"{IDLE}, 1100 kill c, 1200 cut a b, 1300 cut b a, 1400 heal a b",
        "MAJORITY_LOST",
    ),
    "a node that is no voter fails": (f"{IDLE}, 1100 kill a, 1200 kill x", ""),
    "a controller is started by hand": (
        f"{IDLE}, 1100 kill a, 1200 kill b, 9200 election",
        "MAJORITY_LOST, 8.0 s",
    ),
    "the log is read after the events": (
        f"1100 kill a, 1200 kill b, 9000 start a, {IDLE}, 9200 election",
        "MAJORITY_LOST, MAJORITY_BACK, 8.0 s",
    ),
    "the end was compacted": (
        "1100 kill a, 1200 kill b, 2000 start a, 9200 no-op",
        "MAJORITY_LOST, MAJORITY_BACK, at most 8.0 s",
    ),
    "only the log is known": (f"{IDLE}, 9000 election", "STALLED, about 8.0 s"),
    "the same leader goes on": (f"{IDLE}, 9000 no-op, 9500 no-op", "STALLED, about 8.0 s"),
    "the leader is resumed alone": (f"{IDLE}, 5000 no-op, 9000 election", "STALLED, about 8.0 s"),
    "no-ops are rare": ("500 election, 10500 no-op, 20500 no-op, 29000 election", ""),
    "no-ops are disabled": ("500 election, 9000 change, 17000 election", "at most 8.0 s"),
    "only the reader is cut off": (
        f"{IDLE}, 1200 timeout, 1300 timeout, 1500 no-op, 1600 read",
        "UNREACHABLE, REACHABLE",
    ),
}


@pytest.mark.parametrize(("story", "expected"), STORIES.values(), ids=STORIES)
def test_notices(story: str, expected: str) -> None:
    outages = Outages(["a", "b", "c"])
    notices = list[Notice]()
    for at, what, *nodes in map(str.split, story.split(",")):
        if nodes:
            event = NodeEvent(int(at), nodes[0], VERBS[what], tuple(nodes[1:]))
            notices += outages.on_node_event(event)
        elif what in ("timeout", "read"):
            notices += outages.on_read(int(at), is_confirmed=what == "read")
        else:
            notices += outages.on_record(
                int(at), is_election=what == "election", is_no_op=what == "no-op"
            )
    words = [
        duration_text(duration) if duration and phase is Phase.ENDED else phase.name
        for _, phase, duration in notices
    ]
    assert ", ".join(words) == expected
