"""Checks that loading a log gives the state that wrote it.

    random requests ─▶ live state ─▶ log ─▶ loaded at once, in random pieces, after compaction
                           ▲                                   │
                           └────────── must be equal ──────────┘

The coordinator that was loaded last serves the next round of requests.

world         the rounds, and the ways of loading
groups        requests for all kinds of groups, their offsets and their share state
group_state   what a group coordinator must not forget
transactions  requests for transactional ids
producers     the same check for a partition's producer state, with a snapshot and a restart
search        the command that runs a seed
mutants       planted bugs, which the check must find
"""
