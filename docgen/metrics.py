"""Generates docs/reference/metrics.md from the table of metrics."""

from klamm.telemetry.metrics import TABLE, MetricDefinition

_HEAD = """\
# Metrics

Every node exposes these metrics on `/metrics`, in Prometheus' text format. The port is
`klamm.http.port`. [Set up alerts](../how-to/set-up-alerts.md) explains the most important
ones.

"Kafka's name" is the JMX attribute or sensor with the same meaning. Kafka's rates are counters
here. A histogram has the series `_bucket`, `_sum` and `_count`, in seconds. Each node also has the
metrics `process_*` and `python_gc_*` of prometheus_client.

Most metrics are also exposed under the names that Strimzi's dashboards and alerts use, such as
`kafka_server_replicamanager_leadercount`. For these dashboards, brokers also report the traffic of
each topic (`kafka_server_brokertopicmetrics_bytesin_total` …) and the size of each partition
(`kafka_log_log_size`).

This page is generated from `klamm/telemetry/metrics.py` by `make docs`.
"""

_SECTIONS = (("All nodes", "all"), ("Controllers", "controllers"), ("Brokers", "brokers"))


def reference_markdown() -> str:
    """The page as Markdown."""
    sections = [_HEAD]
    for title, nodes in _SECTIONS:
        rows = [_cells(row) for row in TABLE if row.nodes == nodes]
        head = "| metric | type | labels | description | Kafka's name |\n|---|---|---|---|---|\n"
        sections.append(f"## {title}\n\n{head}{''.join(rows)}")
    return "\n".join(sections)


def _cells(row: MetricDefinition) -> str:
    labels = ", ".join(f"`{label}`" for label in row.labels)
    return f"| `{row.name}` | {row.kind} | {labels} | {row.doc} | {row.kafka_name} |\n"
