"""How ``tidefs status`` shows a running re-replication."""

from msgspec.structs import replace
from tidefs.deploy.admin.reports.cluster_report import report_of
from tidefs.deploy.cli.commands.status import _lines, json_of
from tidefs.fs.limits import MIB
from tidefs.fs.messages.health import RepairProgress
from tidefs.fs.messages.meta import Status

IDLE = Status("c", 1, 1, 0, 1, 0, 3, 9, 5, servers=[], problems=[])


def shown(repair):
    report = report_of("cluster", replace(IDLE, repair=repair)).status()
    lines = [line for line in _lines(report, "", []) if line.startswith("repair")]
    return lines, json_of(report)["repair"]


def test_the_rate_and_the_remaining_time_are_shown_only_during_a_repair():
    assert shown(None) == ([], None)
    assert shown(RepairProgress(1234.5, 24 * MIB, 600)) == (
        ["repair   1,234 chunks/s, 24 MiB/s, about 10 min left"],
        {"chunks_per_s": 1234.5, "bytes_per_s": 24 * MIB, "remaining_s": 600},
    )
    assert shown(RepairProgress(0.25, 16 * MIB, 18_000))[0] == [
        "repair   0.25 chunks/s, 16 MiB/s, about 5 h left"
    ]
    assert shown(RepairProgress(2.0, 1024, None))[0] == [
        "repair   2 chunks/s, 1 KiB/s, but it cannot finish"
    ]
    assert shown(RepairProgress(0.0, 0, None))[0] == ["repair   running, no chunk copied recently"]
