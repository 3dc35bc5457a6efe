"""An outage excuses only the files that it has harmed, in each workload."""

import os
from contextlib import closing, nullcontext

import pytest
from tidefs.deploy.fstest.stress.checkers.costs import Harm
from tidefs.deploy.fstest.stress.model import ViolationError
from tidefs.deploy.fstest.stress.workloads import appends, counters
from tidefs.deploy.fstest.stress.workloads.data_access import FileAccess, FileModel

from .local_round import local_round


def excused_if(is_excused):
    return nullcontext() if is_excused else pytest.raises(ViolationError)


@pytest.mark.parametrize(
    ("harm", "file", "is_excused"),
    [
        (Harm.LOSS, "log-1", True),
        (Harm.CONFLICT, "log-1", False),
        (Harm.LOSS, "log-2", False),
        (Harm.LOSS, "../other-workload/log-1", False),
    ],
)
def test_lost_appends(tmp_path, monkeypatch, harm, file, is_excused):
    monkeypatch.setattr(appends, "SYNCS", 0)
    with local_round("appends", tmp_path) as round_:
        round_.run(10)
        round_.outage(harm, file)
        os.truncate(round_.top / "log-1", 0)
        with excused_if(is_excused):
            round_.check()


@pytest.mark.parametrize("file", [counters.FLOCK, counters.FCNTL])
def test_lost_increments(tmp_path, file):
    with local_round("counters", tmp_path) as round_:
        round_.outage(Harm.LOSS, file, is_repaired=False)
        round_.run(10)
        (round_.top / counters.FLOCK).write_bytes(b"0" * counters.DIGITS)
        with excused_if(file == counters.FLOCK):
            round_.check()


@pytest.mark.parametrize("harmed", ["file-1", "file-2"])
def test_an_earlier_version(tmp_path, harmed):
    with local_round("data", tmp_path) as round_, excused_if(harmed == "file-1"):
        file, setting = FileModel("file-1", "m1"), round_.workload.setting
        writer, reader = (FileAccess(one, file, setting) for one in round_.workers)
        writer.append()
        writer.close()
        os.truncate(round_.top / file.name, 0)
        round_.outage(Harm.DELAY, harmed)
        with closing(reader):
            reader.verify()


@pytest.mark.parametrize(
    ("file", "is_excused"), [("m1/run-1/a", True), ("shared/a", True), ("m1/run-7/a", False)]
)
def test_a_failed_program(tmp_path, file, is_excused):
    with local_round("run", tmp_path, mounts=1, commands=["false"]) as round_:
        round_.outage(Harm.LOSS, file)
        with excused_if(is_excused):
            round_.run(1)
