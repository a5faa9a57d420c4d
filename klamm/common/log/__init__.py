"""Log storage, in Kafka's files and formats. Both the metadata log and partitions use it.

    batches ──▶ Log.append ──▶ Segment ──▶ 00000000000000000000.log
                   │              └──────▶ .index, .timeindex     extended at each checkpoint
                   ├── epochs: EpochChain ──▶ leader-epoch-checkpoint
    batches ◀── Log.read            Log.flush: may be called in another thread

    log            appends, reads, truncates and flushes a log; log_config: its configuration
    disk_errors    classifies errors: no room, damaged data, or a failed device. Pure
    failure        refuses all calls after a failed write or fsync
    recovery       repairs a log when it is opened after a crash
    scan           checks a segment batch by batch
    tails          accepts flushed segments after checking only their ends
    flushed        the state of a flushed log, which the next start does not have to read
    segments       the segments of a log: finds the segment of an offset, adds and deletes them
    segment        one segment: keeps its file and its indexes in step
    segment_file   the .log file of a segment: reads and writes batches by position
    segment_indexes  finds batches; loads, checks, rebuilds and saves both indexes of a segment
    index          the entries of one index, and the format of its file
    open_segments  limits the closed segments that keep their file open
    damage         finds damaged batches in a segment; damaged_batch: the rules. Pure
    segment_reader reads batches, verifies them, and skips damaged batches; verify: the checks
    timestamp_lookup  finds records by timestamp
    record_batch   encodes and decodes batches, with their header of 61 bytes. Pure
    records        encodes and decodes single records. Pure
    timestamps     reads the timestamps of a batch, and corrects its header. Pure
    compression    gzip, snappy, lz4 and zstd, with a limit for the decompressed size. Pure
    cleaner        compaction. Pure
    fillers        hides from consumers the empty batches that compaction leaves
    snapshot       snapshot files beside a log
    epochs         start offsets of leader epochs, by which two logs are compared. Pure
    epoch_checkpoint  stores these offsets with checksums, to confirm the epochs of batches
    checkpoint     small files that are replaced atomically; checksummed_text: their checksums
    lost_sectors   distinguishes sectors that a power failure left unwritten from other damage
    files          the interface to the file system, which the simulator replaces
    page_cache     reads that refuse to wait for the disk
    ranges         a set of byte ranges of a file

A log is used from one thread, although `flush`, `checkpoint` and file deletion may run in another.
After a failed write or sync, every call raises StorageError until the log is reopened.
"""
