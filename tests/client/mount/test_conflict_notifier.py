"""The ``on_conflict`` command: its arguments, how often it runs, and failure handling."""

import json
import sys

import pytest
from tidefs.client.coda.disconnected.conflicts import Conflict, Kind
from tidefs.client.coda.disconnected.local import open_local
from tidefs.client.coda.reintegration.pauses import Pauses
from tidefs.client.mount import conflict_notifier
from tidefs.client.options import parse_options
from tidefs.fs.codec import pack
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.ports import Ports
from tidefs.metaserver.state import keys
from tidefs.tests.client.conftest import TrioClock
from tidefs.tests.metaserver.live import eventually
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

RECORD = """
import json, os, sys
with open(sys.argv[1], "a") as file:
    file.write(json.dumps([os.environ["TIDEFS_REFUSED"], *sys.argv[2:]]) + "\\n")
"""


@pytest.fixture
async def local(monkeypatch):
    monkeypatch.setattr(conflict_notifier, "PAUSE_S", 0.01)
    return await open_local(
        Ports(TrioClock(), None, CrashDisk(SimulatedRandomness("")), None), lambda: None
    )


def conflict(path, kind=Kind.UPDATE_UPDATE):
    return Conflict(kind, path, "", "why", 0)


def start(nursery, local, *command):
    made = conflict_notifier.ConflictNotifier("/mnt", ROOT, command)
    made.watch(local, Pauses(local))
    nursery.start_soon(made.run)


async def runs(path, count):
    async def have_ended():
        return path.exists() and path.read_text().count("\n") >= count

    await eventually(have_ended)
    return [json.loads(line) for line in path.read_text().splitlines()]


async def test_old_and_new_conflicts_are_passed_as_they_are(local, nursery, tmp_path, caplog):
    local.conflicts.add(conflict("/old", Kind.REFUSED))
    start(nursery, local, sys.executable, "-c", RECORD, str(tmp_path / "runs"))
    assert await runs(tmp_path / "runs", 1) == [["1", "/mnt/old"]]
    local.conflicts.resolved(local.conflicts.add(conflict("/resolved")))
    for _ in range(2):
        local.conflicts.add(conflict("/-a $(b) `c`;\n*'"))
    assert (await runs(tmp_path / "runs", 2))[1] == ["0", "/mnt/-a $(b) `c`;\n*'"]
    assert "change not sent (number 1, refused): '/mnt/old': why" in caplog.text


async def test_thousands_of_conflicts_take_a_few_processes(local, nursery, tmp_path):
    for number in range(2_500):
        local.journal.put(keys.numbered(b"K", number + 1), pack(conflict(f"/{number}")))
    start(nursery, local, sys.executable, "-c", RECORD, str(tmp_path / "runs"))
    assert [len(run) - 1 for run in await runs(tmp_path / "runs", 3)] == [1_000, 1_000, 500]


@pytest.mark.parametrize(
    ("command", "logged"),
    [
        (("false",), "failed with exit code 1"),
        (("/no/such/program",), "failed with exit code 127"),
        (("tail", "-f", "/dev/null"), "was killed after"),
    ],
)
async def test_a_failure_is_logged_and_the_next_command_runs(
    local, nursery, caplog, monkeypatch, command, logged
):
    if "killed" in logged:
        monkeypatch.setattr(conflict_notifier, "TIMEOUT_S", 0.05)
    start(nursery, local, *command)
    for count in (1, 2):

        async def is_logged(count=count):
            return caplog.text.count(logged) == count

        local.conflicts.add(conflict(f"/{count}"))
        await eventually(is_logged)


def test_the_option_is_split_into_words():
    assert parse_options(["on_conflict=tell 'a b' $X"]).on_conflict == ("tell", "a b", "$X")
    assert parse_options(['on_conflict="/bin/tell a,b",ro']).on_conflict == ("/bin/tell", "a,b")
    for wrong in ("'open", "./relative", "''", "-x"):
        with pytest.raises(TideError, match="on_conflict"):
            parse_options([f"on_conflict={wrong}"])
