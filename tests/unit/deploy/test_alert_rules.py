"""The rules in deploy/prometheus agree with the metrics, their test cases and the how-to.

tests/process/operations/test_alerts.py runs them, if Prometheus is installed.
"""

import re

from klamm.telemetry.metrics import TABLE
from tests.process.doc_pages import ROOT

RULES = (ROOT / "deploy" / "prometheus" / "alerts.yml").read_text()
CASES = (ROOT / "deploy" / "prometheus" / "alerts_test.yml").read_text()
PAGE = (ROOT / "docs" / "how-to" / "set-up-alerts.md").read_text()

ALERTS = re.findall(r"- alert: (\w+)", RULES)
METRIC = re.compile(r"\b(?:broker|controller|kafka|klamm|raft)_\w+")


def test_the_metrics_of_the_rules_exist() -> None:
    used = {name.removesuffix("_bucket") for name in METRIC.findall(RULES)}
    assert "controller_active" in used
    assert used <= {row.name for row in TABLE}


def test_each_rule_has_a_case_in_which_it_fires() -> None:
    firing = re.findall(r'alertname="(\w+)", alertstate.*\n.*\n +exp_samples:\n', CASES)
    assert set(firing) == set(ALERTS)


def test_the_healthy_cluster_has_all_metrics_of_the_rules() -> None:
    """A rule without its series cannot fire, so the case would show nothing about it."""
    healthy = CASES.partition("name: a healthy cluster")[2].partition("promql_expr_test")[0]
    assert set(METRIC.findall(healthy)) == set(METRIC.findall(RULES))


def test_the_how_to_says_what_to_do_about_each_alert() -> None:
    assert re.findall(r"^\| `([A-Z]\w+)` \|", PAGE, re.MULTILINE) == ALERTS
