"""Network code below gRPC and the Kafka listener.

listening    opens the sockets that `listeners` configures
kafka_link   a client connection to a broker
names        notices that another node's host name has a new IP address
descriptors  keeps file descriptors free for the log
"""
