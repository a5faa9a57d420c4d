"""Network code below gRPC and the Kafka listener.

listening             opens the sockets that `listeners` configures
kafka_link            a client connection to a broker
dns_watch             notices that another node's host name has a new IP address
lookups               looks up host names in threads that do not delay the exit
health                the HTTP server for metrics and health checks
unauthenticated       limits connections whose clients have not logged in
connection_scheduler  shares the event loop fairly between connections
descriptors           keeps file descriptors free for the log
"""
