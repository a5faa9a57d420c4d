"""The history of a cluster: what happened, and why the metadata has its current values.

`klamm events`, `klamm why`, the web console and the test fixture's timeline all use this package.

    metadata log ─┐                     ┌─▶ entries ─┐
                  ├─▶ reader ─▶ state ──┤            ├─▶ wording ─▶ text and JSON
    node events ──┘                     └─▶ facts ───┘

    entries       the types: subjects, values, changes, decisions and facts
    node_events   kills, pauses and network cuts in a local cluster, and their combined effect
    changes       extracts the values that a metadata record sets
    reasons       infers why the controller made a decision
    outages       detects quorum outages and measures their duration
    state         builds entries from the log, and remembers which decision set each value
    folding       merges repeated config changes to one topic into one entry
    wording       turns entries and facts into sentences and JSON
    reader        reads the log from the controllers; the only module that does I/O
"""
