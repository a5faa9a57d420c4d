"""Administers a running cluster over Kafka's protocol, for commands and tests. Nodes do not import
this package.

    topics, groups, offsets, configs, acls, …   functions for one subject each
          │
    kafka_client    requests to any broker, to a leader, to a coordinator
          │
    error_descriptions    Kafka's words for error codes

    kafka         Klamm's producer and consumer, with confluent-kafka
    librdkafka    its configuration, from that of Java clients
    reachable     why a cluster cannot be used
    history       what has happened, and why the metadata is as it is, in words; with `changes`
                  and `reasons`
    quorum_by_grpc    sends the requests of `quorum` to controllers instead of brokers
    controllers   the interface of the controllers' gRPC services, and the loop over their pages
"""
