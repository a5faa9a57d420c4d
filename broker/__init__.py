"""A Kafka broker: partitions, replication, coordinators and the Kafka protocol.

README.md says where to begin, and has the map. `kafka-server-start` starts brokers and controllers.
"""
