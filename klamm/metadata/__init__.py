"""The cluster's metadata: the records of the metadata log, and the state that results from them.

    records ──replay──▶ delta ──apply──▶ image ──▶ publishers
       ▲                                  │
     codec (protobuf)                  snapshot ──▶ loader (as a delta from the present image)

    features           feature levels, which determine the records that may be written
    replication        the default replication factor, and each partition's minimum ISR
    moves              plans which brokers a partition moves to
    access             ACLs and SCRAM credentials
    access_codec       encodes the records for ACLs and credentials
    quotas             finds the quota that applies to a client
    backup             reads backups
    pause              the configs that are paused after a restore
    strays             detects a broker log directory that the controllers do not recognize
    assignment_counts  detects metadata that is missing assignments that a broker has seen
    topic_names        validates topic names
    snapshot_batches   writes a snapshot's records in batches, and reads them back

Controllers and brokers replay records with the same code. Images are immutable, so keeping an old
one is safe.
"""
