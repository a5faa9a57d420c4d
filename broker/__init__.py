"""A Kafka broker: partitions, replication, coordinators and the Kafka protocol.

See README.md for a map of the package. Use `kafka-server-start` to start a broker.
"""
