"""`counts.py` and `round_trips.py` run with the current product, on small cases."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from tidefs.tests.bench.archive import library_archive
from tidefs.tests.bench.round_trips_cases import SYNCS

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.requires("users"),
]


def counts(*options):
    script = Path(__file__).with_name("counts.py")
    tree = ("--tar", library_archive(quick=True), "--entries", "12")
    report = json.loads(
        subprocess.check_output([sys.executable, script, *tree, "--json", *options])
    )
    assert report["entries"] == 12
    return report["build"]


def test_requests_round_trips_and_calls_are_counted():
    found = counts("--only", "untar,read-idle,rm-cold", "--idle", "0", "--profile", "3")
    assert list(found) == ["untar", "read-idle", "rm-cold"]
    untar = found["untar"]
    assert untar["requests"]["CREATE"] == found["rm-cold"]["requests"]["UNLINK"] == 10
    assert untar["calls"]["CREATE"] > 10
    assert untar["calls"]["background"] > 0
    assert untar["round_trips"]
    assert len(untar["functions"]) == 3


def test_the_relay_adds_latency():
    assert counts("--latency", "200", "--rounds", "1")["read-cold"]["seconds"] > 0.2


@pytest.mark.requires("root", "tun")
def test_the_link_counts_serial_round_trips_and_bytes():
    script = Path(__file__).with_name("round_trips.py")
    output = subprocess.check_output([sys.executable, script, "--only", "fsync-append", "--json"])
    found = json.loads(output)["fsync-append"]
    assert SYNCS <= found["serial"] <= 2 * sum(found["requests"].values())
    assert found["bytes"] > SYNCS * 4096
