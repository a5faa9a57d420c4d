"""Log storage, in Kafka's files and formats. Both the metadata log and partitions use it.

    batches ──▶ Log.append ──▶ Segment ──▶ 00000000000000000000.log
                   │              └──────▶ .index, .timeindex     extended at each checkpoint
                   ├── epochs: EpochChain ──▶ leader-epoch-checkpoint
    batches ◀── Log.read            Log.flush: may be called in another thread

    log               appends to, reads, truncates and flushes a log
    log_config        a log's configuration
    disk_errors       classifies errors as lack of space, damaged data or a failed device
    failure           rejects all calls after a failed write or fsync
    truncation        the file operations of a truncation, which the next flush carries out
    recovery          repairs a log when it is opened after a crash
    scan              checks a segment batch by batch
    tails             checks only the ends of segments that were flushed
    flushed           describes a flushed log, so that the next startup need not read it
    segments          finds, adds and deletes a log's segments
    segment           keeps one segment's file and indexes consistent
    segment_file      reads and writes batches in a segment's .log file
    segment_indexes   manages a segment's two indexes, and finds batches with them
    index             the entries and file format of one index
    open_segments     limits how many closed segments keep their file open
    damage            finds the damaged batches in a segment
    damaged_batch     the rules for skipping a damaged batch
    segment_reader    reads batches, verifies them, and skips damaged ones
    verify            the checks for batches that were read from disk
    timestamp_lookup  finds records by timestamp
    record_batch      encodes and decodes batches
    records           encodes and decodes individual records
    spans             finds the keys and positions of records, without decoding them
    timestamps        reads a batch's timestamps, and corrects its header
    compression       gzip, snappy, lz4 and zstd, with a limit on the decompressed size
    cleaner           the compaction algorithm
    fillers           hides the empty batches that compaction leaves from consumers
    snapshot          the snapshot files stored next to a log
    epochs            the start offsets of leader epochs, used to find where two logs diverge
    epoch_checkpoint  stores those offsets with checksums, to confirm the batches' epochs
    checkpoint        small files that are replaced atomically
    checksummed_text  adds checksums to text files
    lost_sectors      distinguishes sectors that a power failure left unwritten from other damage
    files             the file system interface, which the simulator also implements
    disk_timer        tells a slow disk from one that hangs
    page_cache        reads that fail instead of waiting for the disk
    ranges            a set of byte ranges in a file
    trust             the bytes that were written or verified in the last ten seconds

A log is used from one thread, although `flush`, `checkpoint` and file deletion may run in another.
After a failed write or sync, every call raises StorageError until the log is reopened.
"""
