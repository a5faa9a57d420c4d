"""The cluster's metadata: the records of the metadata log, and the state that results from them.

    records ──replay──▶ delta ──apply──▶ image ──▶ publishers
       ▲                                  │
     codec (protobuf)                  snapshot ──▶ loader (as a delta from the present image)

    features       levels of features, which decide what records may be written
    access         ACLs and passwords; access_codec: their records
    quotas         which quota applies to a client
    backup         reads backups
    strays         whether the controllers know nothing of a broker's log directory
    assignment_counts  whether the metadata have all assignments that a broker has seen
    topic_names    which names topics can have
    snapshot_batches  writes a snapshot's records in batches, and reads them back

Controllers and brokers replay records with the same code. Images are immutable, so keeping an old
one is safe.
"""
