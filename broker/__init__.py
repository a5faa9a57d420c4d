"""A Kafka broker: partitions, replication, coordinators and the Kafka protocol.

    listener/       TCP connections, TLS and SASL, frames, limits
       │
    faults/         makes client requests fail, for tests
       │
    api/            the handlers of the Kafka APIs: request message in, response message out
       │
    shares/         share groups: which records are delivered and acknowledged
    groups/         consumer groups        transactions/  transactions
       └─── coordination/ ─────────────────────┘          state in a partition of an internal topic
                │
    replica/        partitions: leaders, followers, the log directory
    control/        registration, heartbeats and metadata, from the controllers
    quotas/         clients' quotas

    app             creates these parts, starts and stops them
    peers           sends requests to other brokers
    long_work       limits what long requests take from the others
    records_thread  decodes records outside the event loop
    collisions      keeps clients from choosing keys that collide in a dict
    advanced_clock  the coordinators' clock, which a test can advance
    boot_id         detects a restart of the machine

`kafka-server-start` starts brokers and controllers.
"""
