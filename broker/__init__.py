"""A Kafka broker: partitions, replication, coordinators and the Kafka protocol.

    listener/       TCP connections, TLS and SASL, frames, limits
       │
    api/            one file for each Kafka API: request message in, response message out
       │
    shares/         share groups: which records are delivered and acknowledged
    groups/         consumer groups        transactions/  transactions
       └─── coordination/ ─────────────────────┘          state in a partition of an internal topic
                │
    replica/        partitions: leaders, followers, storage
    control/        registration, heartbeats and metadata, from the controllers
    quotas/         clients' quotas
    faults/         makes requests of clients fail, for tests

`python -m klamm.server` starts brokers and controllers.
"""
