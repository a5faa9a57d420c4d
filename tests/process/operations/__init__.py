"""What operators do: deploy, start, monitor, rebalance and upgrade a cluster.

test_server.py           `kafka-server-start`
test_bad_start.py        nodes that cannot start, and say why
test_client_auth.py      which ports demand a client certificate
test_three_hosts.py      the guide for three hosts
test_chart_rendering.py  the Helm chart, without a cluster
test_metrics.py          metrics that show what needs a person
test_alerts.py           the alerts, with a real Prometheus
test_moves.py            reassignments under load
test_upgrade.py          a rolling upgrade from the baseline
test_stored_data.py      a start on directories that earlier commits wrote
test_versions.py         nodes of several versions in one cluster
test_features.py         a new feature level after an upgrade
"""
