"""Network code below gRPC and the Kafka listener.

listening    opens the sockets that `listeners` configures
kafka_link   a client connection to a broker
descriptors  keeps file descriptors free for the log
"""
