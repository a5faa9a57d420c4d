"""Benchmarks of Klamm, most of them compared with Apache Kafka in the same run.

These modules are commands. README.md in this directory explains how to run them.

    beside_kafka.py     the README's table, and the detailed tables behind it
    small_requests.py   CPU use and latency with single records and waiting consumers
    throughput.py       batches, consumer groups, transactions and topic creation
    flushing.py         the cost of flushing before acknowledging, on a fast and a slow disk
    quorum.py           the controllers' changes, reads and watches, also beside etcd
    queues.py           a share group with a backlog, and with a wide topic
    moves.py            how copying replicas over slow links affects a writer
    replays.py          how reading old records from a slow disk affects a writer
    in_tests.py         a test cluster, compared with the node that Testcontainers starts
    sizing.py           the cores, memory and open files that a node needs
    many_brokers.py     how many stub brokers the controllers can handle
    security.py         the cost of TLS and ACLs
    function_calls.py   the Python function calls that one record causes in the brokers
    in_turns.py         two checkouts of Klamm, measured in short alternating turns
    longest_steps_grpc.py   how long one gRPC call can hold a controller's event loop
    longest_steps_kafka.py  how long one Kafka request can hold a broker's event loop
    yardstick/          which bugs of public projects the sweep finds

These modules are parts of `beside_kafka.py`:

    small_cluster.py    the start, memory and failovers of a small cluster
    many_partitions.py  failovers and restarts of brokers with 10,000 partitions
    scale.py            the controllers alone, with a million partitions

These modules support the benchmarks:

    command.py          shared options, checks for missing tools, and the final report
    results.py          medians and ranges, and their Markdown tables
    provenance.py       the commit and the machine that are named below each table
    warm_up.py          keeps a cluster under load until its JIT compilers are quiet
    systems.py          the options for Klamm and Apache Kafka, and readings of their processes
    nodes.py            a cluster of three controllers and three brokers
    scale_quorums.py    three controllers with stub brokers
    wire_client.py      a small client of Kafka's protocol
    ordinary_clients.py producers and consumers of single records
    records.py          producers and consumers of large batches
    groups.py           consumer groups that join and commit
    transactions.py     transactional producers
    turn_loads.py       the clusters and loads of `in_turns.py`
    flushing_loads.py   the loads of `flushing.py`
    slow_fsync.py       delays and counts the nodes' fsyncs, with the library in slow_fsync.c
    quorum_servers.py   the quorums of `quorum.py`, and their requests
    load_generator/     the clients of `quorum.py`, in Go
    large_changes.py    large metadata changes, for `longest_steps_kafka.py`
    counted_broker.py   a broker that counts its function calls

The benchmarks import helpers from `tests`, but `tests` must not import them. So the unit tests of
their code are here, in the files `test_*.py`.
"""

import os

# grpcio reads this when it is imported. It would log each lost connection, between the results.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
