"""Works out and describes the quorum's state, for commands, errors, the console and the fixture.

    each controller ──▶ survey ──┐
                                 ├─▶ status ──▶ wording
    a local cluster's processes ─┘

These modules describe the current state:

    reasons        why a controller has no leader or cannot vote
    periodic_task  the active controller's periodic tasks, which are reported if they keep failing
    survey         what each controller reports about itself
    status         combines the reports to find the leader and the state of each controller
    wording        turns a status into text, which is for display only and is never parsed

These describe how the quorum got there:

    events         a controller's Raft events, and the cause of an election
    event_codec    converts events to and from protobuf messages
    event_wording  turns events into text

Nothing in this package does I/O.
"""
