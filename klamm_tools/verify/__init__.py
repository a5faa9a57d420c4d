"""Checks that a running cluster loses no records or metadata while you inject failures.

`klamm verify` and `klamm tour` both use this package. Except for the optional quorum probe and
metadata check, it needs only Kafka's protocol, so it also works against Apache Kafka.

    check             runs everything below, for all partitions of one topic
    topic             creates that topic, and defines the format of its records
    producer          writes numbered records to one partition, with librdkafka
    reader            consumes one partition during the run, and rereads its replicas at the end
    connections       sends the reader's requests
    epochs            asks all nodes whether the leader of that final read has been replaced
    access            waits out a controller failover while the check starts
    metadata_check    makes numbered changes to the topic's configs, and reads them back
    quorum_probe      times quorum outages with linearizable reads

These modules are pure:

    verdict           compares the final read with what was acknowledged or consumed
    replicas          tracks which replicas are intact, damaged or different
    metadata_history  finds lost metadata changes and stale reads
    availability      derives interruptions from the times of successful requests
    incident_log      keeps the latest interruptions for the report
    narration         decides what to say about interruptions during the run
    number_set        stores record numbers as ranges
    report            formats the results as text or JSON

docs/how-to/verify-a-failover.md explains the rules to users.
"""
