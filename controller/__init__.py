"""A controller: consensus, metadata decisions, and the gRPC services.

    server/      gRPC services: validation and conversion of requests
      │
    active/      the state machine (`decisions`): every controller replays the committed records,
      │          with `klamm/common/metadata`; the active one also decides and proposes new ones
    quorum/      runs the consensus code with a disk, a network and timers
      │
    raft/        consensus, pure           plan/  decisions about metadata, pure

    app          creates these parts, starts and stops them
    first_start  finds the first voters, and keeps an empty disk from beginning a second cluster
    recovery/    offline: recovers a lost quorum, and restores backups

README.md says where to begin. `kafka-server-start` starts controllers and brokers.
"""
