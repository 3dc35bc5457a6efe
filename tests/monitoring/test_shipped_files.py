"""The alert rules, the dashboard and the documentation agree with the catalog of metrics."""

import re
import subprocess

import pytest
from tidefs.fs.metrics.catalog import HELP, PREFIX, type_of
from tidefs.tests.monitoring.scraping import SHIPPED, names_in, needs_prometheus
from tidefs.tests.tidy.packages import ROOT

RULES = (SHIPPED / "alerts.yml").read_text()
ALERTS = set(re.findall(r"- alert: (\w+)", RULES))
DOCS = (ROOT / "docs" / "recipes" / "monitor.md").read_text()


@pytest.mark.full
@needs_prometheus
def test_the_unit_tests_of_the_rules_pass():
    subprocess.run(["promtool", "test", "rules", "alerts_test.yml"], cwd=SHIPPED, check=True)


def test_each_rule_is_tested_and_documented():
    assert set(re.findall(r"alertname: (\w+)", (SHIPPED / "alerts_test.yml").read_text())) == ALERTS
    assert set(re.findall(r"^\| `(TideFS\w+)`", DOCS, re.MULTILINE)) == ALERTS


def test_rules_and_dashboard_use_only_metrics_of_the_catalog():
    series = {
        PREFIX + name + suffix
        for name in HELP
        for suffix in (("_bucket", "_sum", "_count") if type_of(name) == "histogram" else ("",))
    }
    assert names_in(RULES + (SHIPPED / "dashboard.json").read_text()) - series == set()
