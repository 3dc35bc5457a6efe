"""A violation shows the recorded events of its file, and an internal error is a violation."""

import re

import pytest
from tidefs.deploy.fstest.stress.model import StressPlan, Verdict
from tidefs.deploy.fstest.stress.testbed import NO_INTERNAL_ERROR
from tidefs.deploy.fstest.stress.testbed import Testbed as Bed
from tidefs.deploy.fstest.testbed import process
from tidefs.deploy.fstest.testbed.clients import Client
from tidefs.deploy.fstest.testbed.janitor import employed
from tidefs.deploy.fstest.testbed.recordings import OF_FILES_MAX, RINGS, Recorded, around
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.flight_recorder import NAMED, NO_INODE, REQUEST_SENT, RecordedEvent
from tidefs.tests.deploy.builds import changed_build
from tidefs.tests.deploy.stress.runs import stress, violations


def event(at_s, inode, kind, **details):
    return Recorded(at_s, "meta-1", RecordedEvent(int(at_s * 1e9), inode, kind, details))


NAMES = [
    event(1, inode, NAMED, parent=parent, name=name)
    for inode, parent, name in [(2, 1, "top"), (3, 2, "a"), (4, 9, "a"), (5, 2, "b"), (6, 2, "b")]
]


def shown(path, events, *periods):
    lines = around([path], periods, NAMES + events, began_s=1)
    return [" ".join(line.split()) for line in lines][1:]


@pytest.mark.parametrize(
    ("path", "inodes"), [("top/a", "-3"), ("top/b", "-256"), ("top/none/a", "-2"), ("other/a", "")]
)
def test_a_path_selects_the_inodes_that_have_had_it(path, inodes):
    events = [event(3, inode, "kind", size=1) for inode in range(NO_INODE, 9)]
    assert shown(path, events) == [f"2.0000 meta-1 {inode} kind: size=1" for inode in inodes]


def test_requests_do_not_displace_the_general_events():
    requests = [event(at_s, NO_INODE, REQUEST_SENT, name="Open") for at_s in range(3, 99)]
    assert shown("top/a", [event(2, NO_INODE, "failover"), *requests]) == [
        "1.0000 meta-1 - failover"
    ]


def test_the_events_near_the_steps_are_shown():
    events = [event(2, NO_INODE, "failover"), *(event(at_s, 3, "x") for at_s in range(3, 2000))]
    lines = shown("top/a", events, (501, 502), (1000, 1001))
    assert (lines[0], lines[-1]) == ("1.0000 meta-1 - failover", "1000.0000 meta-1 3 x")
    assert "500.0000 meta-1 3 x" in lines
    gaps = [int(line.split()[1]) for line in lines if line.endswith("omitted")]
    assert (len(gaps), sum(gaps)) == (2, 999 - OF_FILES_MAX)


async def test_a_traceback_survives_a_partial_scan_and_the_rotation(tmp_path, monkeypatch):
    monkeypatch.setattr(process, "LOG_MAX_BYTES", 1)
    (tmp_path / RINGS).mkdir()
    (ended := tmp_path / RINGS / "1.ring").touch()
    client = process.Process("mount-1", tmp_path)
    with client.log.open("ab", buffering=0) as log:
        log.write(b"2026 failed\nTraceback (most rec")
        assert not client.traceback()
        log.write(b"ent call last):\n" + b"  File\n" * 1000 + b"RecursionError\n2026 next\n")
    await client.trim()
    assert (client.log.read_bytes(), ended.exists()) == (b"", False)
    assert client.traceback().endswith("  File\nRecursionError")


async def test_the_log_of_a_client_that_a_workload_starts_is_checked():
    async with employed("test", None, pytest.fail) as janitor:
        bed = Bed(StressPlan("", [], "coda", "coda", 1, [], [], [], 1, 1), janitor, "")
        assert {check.verdict for check in bed.check_processes()} == {Verdict.PASSED}
        client = Client("further", "coda", "", janitor.layout)
        client.log.write_text("Traceback (most recent call last):\n")
        [violation] = await bed.settle()
    assert violation.detail.startswith("further has logged")


@pytest.mark.full
@pytest.mark.mount
def test_the_events_explain_a_lost_update(tmp_path):
    right = "self.drop_clean()\n        size ="
    build = changed_build(tmp_path, ("client/file_io/file.py", right, "pass\n        size ="))
    options = "--workload", "counters", "--fault", "none", "--duration", "3s"
    _, result = stress(tmp_path, *options, build=build)
    violation = violations(result)[0]
    text = "\n".join(violation["events"])
    for kind in "lock granted", "recall sent", "write lease granted", "inode stored":
        assert len(set(re.findall(rf"(meta-\d) +\d+  {kind}", text))) == 1, text
    for kind in "lock acquired", "recall answered", "attributes seen", "kernel sends WRITE":
        assert re.search(rf"mount-\d +\d+  {kind}", text), text
    last, read = violation["events"][-1], violation["steps"][-1]
    assert read["began_s"] - 1e-4 <= float(last.split()[0]) <= read["ended_s"] + 1e-4
    assert last in (tmp_path / "logs/events.txt").read_text()


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.internal_error("ZeroDivisionError")
def test_an_internal_error_in_the_final_unmount_is_a_violation(tmp_path):
    right = "progress.close(failure)"
    build = changed_build(tmp_path, ("client/mount/process.py", right, f"{right}; 1 / 0"))
    options = "--run", "true", "--mounts", "1", "--fault", "none", "--duration", "1s"
    code, result = stress(tmp_path, *options, build=build)
    [violation] = violations(result)
    assert (code, violation["guarantee"]) == (Exit.FAILURE, NO_INTERNAL_ERROR)
    assert re.match("(?s)mount-1 has logged.*ZeroDivisionError", violation["detail"])
