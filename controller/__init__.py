"""A controller: consensus, metadata decisions, and the gRPC services.

See README.md for a guide to the code. Use `kafka-server-start` to start a controller.
"""
