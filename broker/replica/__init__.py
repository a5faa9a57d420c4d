"""Manages a broker's partition replicas, each of which is a leader or a follower.

    metadata ──delta──▶ roles ────▶ Partition ── PartitionLog ── Log (klamm/storage)
                          │             │
              fetcher ◀───┤         role: leader | follower          pure:
      one for each leader │             │        leader, follower, producer_state, admission
                          │         purgatory: produce and fetch requests that wait
                          │
                         isr ──AlterPartition──▶ broker/control

    manager                 loads and holds all replicas; the request handlers start here
    roles                   makes each replica a leader or follower, as the metadata says
    disk/                   the log directory, and the checks that run on it at startup
    directory_state         the state machine of a replica's directory
    loss_verdict            decides whether a replica has lost records, and what to report
    partition               one replica's role, ISR and waiting requests
    partition_log           one replica's log, producer state and retention
    flushing                flushes logs in threads, before their records are acknowledged
    admission               validates produced batches
    producer_state          tracks what each producer has appended
    producer_state_manager  rebuilds the producer state from the log
    aborted_transactions    a compact list of a partition's aborted transactions
    sequence_gaps           keeps a producer's batch from overtaking an earlier one
    leader_proofs           proves that this broker still leads, before it reports an offset
    read_replica            chooses the replica that a consumer should read from
    markers                 the control batches that commit or abort transactions
    fetchers, link          one fetcher for each leader, and its connection
    fetch_plan              chooses the partitions for a fetcher's next request
    throttles               replication quotas for out-of-sync followers (KIP-73)
    disk_reserve            reserves disk space, so that the broker can recover from a full disk
    disk_watch              stops the broker if its whole disk has failed
    log_prefetcher          prefetches log data that is not in the page cache
    prefetch_pool           loads that data in threads
    maintenance             schedules all periodic work on partitions
    expiry                  removes expired segments and producers
    recovery_points         records from where each log has to be checked after a crash
    verification            verifies checksums in the background
    resignation             gives up leadership if no follower reaches this broker
    follower_silence        measures how long no follower has reached this broker
    task_failures           keeps a bug in compaction or retention from crashing the broker
    topic_configs           the effective configs of topics
    fenced                  recently fenced brokers, which Metadata responses still list
    counters, gauges        per-partition counters, and the metrics built from them
    context                 types shared by these modules

Only the metadata image determines a replica's role, and a follower accepts records only from the
leader of the current epoch. A request that cannot be answered yet is parked until an event or its
deadline wakes it.
"""
