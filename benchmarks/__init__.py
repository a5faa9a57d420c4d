"""Benchmarks of Klamm, most of them compared with etcd or Apache Kafka in the same run.

    beside_kafka.py     the README's table: `small_cluster.py`, `many_partitions.py` and `scale.py`
    small_requests.py   single records, and consumers that wait: CPU and latency; Klamm and Kafka
    function_calls.py   the calls of Python functions that one record causes in the brokers
    failover.py         the time from killing a leader to the next committed write, and from
                        killing a broker until its partitions are writable; Klamm and etcd
    transfer.py         transfers of the quorum's leadership: the command, and the pause of writes
    commit.py           latency with one client, and writes a second; Klamm and etcd
    snapshot.py         commits while snapshots of a million partitions are written
    scale.py            the controllers alone with up to millions of partitions; Klamm and Kafka
    many_brokers.py     how many imitated brokers the controllers carry
    subscribers.py      what 100 brokers that follow the metadata log cost the active controller
    many_partitions.py  failovers and restarts of brokers with 10,000 partitions; Klamm and Kafka
    moves.py            what copying replicas over slow links does to a writer; Klamm and Kafka
    replays.py          what reading old records from a slow disk does to a writer; Klamm and Kafka
    queues.py           a share group with a backlog, and with a wide topic; Klamm and Kafka
    sizing.py           cores, memory and open files of nodes, by replicas, clients and records
    large_logs.py       memory, writes and restarts of a broker with 1 GB and with 20 GB
    startup.py          the start of a cluster until its first acknowledged record, and its memory
    create_topics.py, records.py, groups.py, transactions.py, idle_partitions.py
                        running clusters, with the same clients; `nodes.py` starts one
    flushes.py          the cost of flushing every batch; Klamm and Kafka
    in_tests.py         a cluster within tests, compared with the one of Testcontainers
    security.py         the cost of TLS and ACLs
    yardstick/          which bugs of public projects the sweep finds

These files support the benchmarks:

    systems.py          starts the nodes of Klamm and of Apache Kafka
    etcd.py             starts a cluster of etcd
    scale_quorums.py    the controllers and the imitated brokers of `scale.py`
    wire_client.py      a small client of Kafka's protocol
    ordinary_clients.py producers and consumers of librdkafka, at its defaults
    counted_broker.py   a broker that counts its function calls
    warm_up.py          puts load on a cluster before it is measured
    figures.py          medians, percentiles and ratios
    results.py          the results of both systems, and their Markdown tables

Results are medians and ratios from one machine in one run. No test depends on them, except that the
Helm chart's requests must cover the table of sizing.py.
"""

import os

# grpcio reads this when it is imported. It would log each lost connection, between the results.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
