"""Apache Kafka as an oracle: it gets the same events and requests as Klamm.

nodes         one node of each system, and the requests of imitated brokers to it
histories     random events for the controllers, and their comparison
differences   the differences of the controllers that are intended
odd_requests  requests of clients that have one unusual value each
"""
