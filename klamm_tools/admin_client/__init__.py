"""The client that commands and tests use to administer a cluster. Nodes do not import it.

topics, groups, share_groups, offsets, records, transactions, configs, acls, users, quotas,
elections, reassignments, cluster, quorum    functions for one subject each
      │
kafka_client    requests to any broker, to a leader, to a coordinator
      │
error_descriptions    Kafka's descriptions of error codes, from error_codes.tsv

job           divides large work into parts, each of which restarts the timeout
producer_consumer    Klamm's producer and consumer, with confluent-kafka
librdkafka    converts the configuration of Java clients to librdkafka's
health        decides whether a cluster is healthy; `health_wording` describes the result
clock_notes   names wrong clocks and stalled expiry
min_insync    how many in-sync replicas a partition needs
reachability  explains why a cluster cannot be reached
same_cluster  pairs broker addresses with the identity of the cluster expected there
history       what happened to the cluster, and why the metadata has its current values
quorum_by_grpc    sends the requests of --bootstrap-controller to controllers instead of brokers
controllers   the interface of the controllers' gRPC services, and pagination
"""
