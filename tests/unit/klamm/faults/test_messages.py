"""The encoding of the messages between the fault service and brokers."""

from typing import get_args

from klamm.faults import messages
from klamm.faults.added_time import AddedTime
from klamm.faults.fault import Fault
from klamm.faults.recorded import (
    AffectedPartition,
    ReadStart,
    RecordedRequest,
    SharedRecords,
)

LOST = Fault(api="Produce", then="request lost", times=None)
AFFECTED = AffectedPartition(then="request lost", client_id="c", topic="t", partition=0, offset=1)
SHARED = SharedRecords(topic="t", partition=0, first=1, last=2, state="acquired", deliveries=1)

EXAMPLES: list[messages.ToBroker | messages.ToService] = [
    messages.SetFaults(1, {3: LOST}, ("clients",), is_recording=True),
    messages.EndSessions(2),
    messages.Rebalance(3, "", expels=True, fetched=("orders",)),
    messages.AdvanceTime(2, AddedTime().plus(10, 5), AddedTime(), None),
    messages.Look(3, "two\nlines"),
    messages.Proceed(4, happens=True),
    messages.Hello("broker-1"),
    messages.Done(3, (SHARED,)),
    messages.Matched(4, 3, [AFFECTED]),
    RecordedRequest("Produce", "c", [{"topic": "t", "partition": 0}], is_done=True),
    ReadStart("c", "t", 0, 7),
]


def test_every_message_is_one_line_and_is_decoded_unchanged() -> None:
    assert set(map(type, EXAMPLES)) == set(get_args(messages.ToBroker | messages.ToService))
    for message in EXAMPLES:
        (line,) = messages.encode(message).splitlines(keepends=True)
        assert messages.decode(line) == message
