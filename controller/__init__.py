"""A controller: consensus, metadata decisions, and the gRPC services.

README.md says where to begin, and has the map. `kafka-server-start` starts controllers and brokers.
"""
