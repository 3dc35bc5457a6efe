"""HTTP on loopback, the shipped rules and dashboard, and the programs of Prometheus."""

import json
import re
import subprocess
import urllib.error
import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tidefs.tests.tidy.packages import ROOT

SHIPPED = ROOT / "deploy" / "monitoring"
RELEASED_WITH_UNITS = {
    "tidefs_checkpoint_age_s",
    "tidefs_recall_longest_ms",
    "tidefs_session_lease_told_ms",
}

needs_prometheus = pytest.mark.requires(programs=["prometheus", "promtool"])


def get(port, path="/metrics"):
    """Return the HTTP body from a loopback port, or an empty string if nothing answers."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
        if error.code != 503:  # Prometheus is starting
            raise
    except OSError:
        pass
    return ""


def values(text, metric, **labels):
    """The values of the series of a metric that have these labels."""
    return [
        sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.name == f"tidefs_{metric}" and labels.items() <= sample.labels.items()
    ]


def complaints(text):
    """The first word of each line from ``promtool check metrics``: a name, or "error"."""
    command = ["promtool", "check", "metrics"]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    return {line.split()[0] for line in (done.stdout + done.stderr).splitlines() if line}


def names_in(text):
    """The metrics that a file or a query names."""
    return set(re.findall(r"\btidefs_\w+", text))


def dashboard_queries():
    """Each query of a panel."""
    panels = json.loads((SHIPPED / "dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel.get("targets", ())]
