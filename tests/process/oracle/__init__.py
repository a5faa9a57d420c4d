"""Apache Kafka's controller as an oracle: it gets the same random events as Klamm's.

nodes       one node of each system, and the requests of imitated brokers to it
histories   the events, and their comparison
differences the differences that are intended
"""
