"""Runs Kafka's commands, and compares them with what Apache Kafka's own have printed.

Each *.toml has the commands for one tool, in order, with the status and the output of Apache Kafka
4.4 on a fresh node. `record` writes them anew.
"""
