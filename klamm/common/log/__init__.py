"""Log storage, in Kafka's files and formats. Both the metadata log and partitions use it.

    batches ──▶ Log.append ──▶ Segment ──▶ 00000000000000000000.log
                   │              └──────▶ .index, .timeindex     written on roll and close
                   ├── epochs: EpochChain ──▶ leader-epoch-checkpoint
    batches ◀── Log.read            Log.flush: may be called in another thread

    log            appends, reads, truncates and flushes a log
    recovery       repairs a log when it is opened after a crash
    scan           checks a segment batch by batch
    tails          accepts segments that were flushed, by their ends
    flushed        the state of a flushed log, which the next start does not have to read
    segments       the files of a log: which one has an offset, and how they come and go
    segment        one of them, with its indexes (index)
    damage         finds damaged batches in a segment; damaged_batch: the rules. Pure
    segment_reader reads batches, verifies them, and steps over damaged ones
    timestamp_lookup  finds records by timestamp
    record_batch   encodes and decodes batches, with their header of 61 bytes. Pure
    records        encodes and decodes single records. Pure
    timestamps     reads those of a batch, and corrects its header. Pure
    compression    gzip, snappy, lz4 and zstd, with a limit for the decompressed size. Pure
    cleaner        compaction. Pure
    snapshot       snapshot files beside a log
    epochs         start offsets of leader epochs, by which two logs are compared. Pure
    epoch_checkpoint  the same on the disk, with checksums: it confirms the epochs of batches
    checkpoint     small files that are replaced atomically
    lost_sectors   tells what was not written before a power failure from other damage
    files          the interface to the file system, which the simulator replaces

A log belongs to one thread; only `flush` and `checkpoint` may be called in another one. After a
disk error, every call raises StorageError until the log is opened again.
"""
