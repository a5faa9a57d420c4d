"""A controller: consensus, metadata decisions, and the gRPC services.

    server/      gRPC services: validation and conversion of requests
      │
    active/      the active controller: makes decisions, proposes records, waits for their commit
      │
    quorum/      runs the consensus code with a disk, a network and timers
      │
    raft/        consensus, pure           plan/  decisions about metadata, pure

    app          creates these parts, starts and stops them
    first_start  finds the first voters, and keeps an empty disk from beginning a second cluster
    recovery/    offline: recovers a lost quorum, and restores backups

`python -m klamm.server` starts controllers and brokers.
"""
