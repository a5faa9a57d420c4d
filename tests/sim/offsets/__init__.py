"""The committed offsets of groups, held against a model of what OffsetFetch may return.

    machine ──steps──▶ world ──requests──▶ broker     the real handlers, coordinator and log
    (Hypothesis)         │                   │
                         ▼                   │ OffsetFetch
                       model ◀───────────────┘

broker    one broker that leads `__consumer_offsets`, with a follower that fetches when told to
search    the command that runs a seed
mutants   planted bugs, which the model must find
"""
