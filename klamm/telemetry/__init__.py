"""Logs and metrics of a node.

    logs      one line for each event:  [2026-11-21 02:37:39,123] INFO became leader epoch=7 (raft)
    metrics   a table of all metrics, with Kafka's meaning and Prometheus' naming

    kafka_names  also exports metrics under the names that dashboards for Kafka use
    node_gauges  updates the gauges that controllers and brokers both have
    build        the version, and a digest of the source code

The package does not depend on controllers or brokers. `klamm/net/health.py` serves the
metrics.
"""
