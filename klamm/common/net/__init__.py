"""Network code below gRPC and the Kafka listener: limits for open files, listening sockets, and
connections to brokers."""
