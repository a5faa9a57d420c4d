"""`make soak-cluster`: a secured cluster under steady load and faults, for as long as one asks.

faults ──▶ three controllers, three brokers ◀──▶ clients ──▶ checks of records
                        └──▶ resources ──▶ growth ──▶ one table, one picture

trial       runs all this, and stops at the first failure
settings    the cluster's configuration and topics; everything in them expires within minutes
nodes       starts the nodes, with a SASL listener on each broker
node        the process of a node, which reports its memory in use
caches      fills the caches of a broker, so that they do not look like a leak
heap        measures that memory
records     what the record with a number contains, and the checks, all in bounded memory
workers     runs each client in a thread, and notices one that fails or stalls
writers     idempotent producers, and a transactional pipeline
readers     groups of both protocols, a share group, and the check of older records
churn       topics, groups, producers and ACLs that come and go
faults      kills, pauses, restarts, moves of replicas, and new certificates
resources   samples what each node uses, and decides whether that keeps growing
report      the table and the picture
planted     leaks that a run must notice
"""
