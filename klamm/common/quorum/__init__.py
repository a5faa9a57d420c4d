"""One view of the quorum, for commands, errors, the console and the fixture. Pure.

    each controller ──▶ survey ──┐
                                 ├─▶ status ──▶ wording
    a local cluster's processes ─┘

reasons   why a controller knows no leader, or has no vote
survey    what the controllers say about themselves
status    combines that: who leads, whether there is a majority, and the state of each controller
wording   says it in words. No code decides anything by reading them

What has led to that state:

events         a controller's Raft events, and the cause of an election
event_codec    the same as messages
event_wording  the same in words
"""
