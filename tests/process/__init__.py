"""Tests with real node processes, real clients and signals.

The tests, by subject:

clients      what unmodified Kafka clients see
failures     what happens to records when nodes, links or disks fail
controllers  the quorum: its voters, disks, links, APIs and decisions
operations   deploying, starting, monitoring, rebalancing and upgrading
testing      the fixture, its faults and the sweep, as other projects use them
tools        the `klamm` command, local clusters, the console and the documentation
kafka_cli    Kafka's commands, compared with what Apache Kafka's own print

What they share:

running.py             starts a local cluster, and kills, stops and pauses its nodes
shared_cluster.py      keeps tests from taking down the nodes of a cluster that they share
server.py              configures, formats, starts and stops one node of Klamm or of Apache Kafka
launcher.py            builds a cluster node by node with commands, as an operator does
secured.py             a node with TLS, SASL and ACLs
other_version.py       runs a node as if it had another version
commands.py            runs `klamm` and Kafka's commands
workload.py            producers with unique values, and the check of what is read back
kill_scenarios.py      clients that go on while nodes are killed
raw_broker.py          a connection on which a test can send any bytes
producer_ids.py        takes producer ids from one broker
share_scenario.py      what a share consumer sees, in any cluster
small_disks.py         file systems of a few megabytes
full_disk_scenario.py  the way out of a full disk; full_disk_client.py is its client
doc_pages.py           runs a page of the documentation
toolchains.py          runs Kafka's Java tools, and examples in other languages
older_clients          installs older releases of clients, and has a program for each
oracle                 Apache Kafka's controller, which gets the same events as Klamm's
namespaces             controllers with a network namespace each, under faults
soak.py                the command that runs these faults for longer
power                  real power cuts, and the command that repeats them
"""
