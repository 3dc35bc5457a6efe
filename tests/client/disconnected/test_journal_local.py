"""Loading the offline log at startup, and reporting damage to it."""

import pytest
from tidefs.client.coda.disconnected.local import JOURNAL, open_local
from tidefs.client.coda.disconnected.salvage import unused_changes
from tidefs.fs.attributes import Kind
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import Create
from tidefs.fs.ports import Ports
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedClock, SimulatedRandomness


@pytest.fixture
def ports():
    random = SimulatedRandomness("local")
    return Ports(SimulatedClock(), random, CrashDisk(random), None)


def create(local, number):
    request = Create(
        ROOT, b"file %d" % number, Kind.FILE, 0o644, 0, 0, 0, exclusive=True, open=False
    )
    local.log.add(request, 0, made=number)
    local.journal.commit()


async def test_changes_after_a_damaged_record_are_listed_as_conflicts(ports):
    local = await open_local(ports, lambda: None)
    for number in range(1, 6):
        create(local, number)
        if number == 2:
            damaged_at = local.journal._file.end + 30
    ports.disk.kill()
    ports.disk.flip_bit(JOURNAL, damaged_at)
    local = await open_local(ports, lambda: None)
    assert len(local.log) == 2
    ((_, conflict),) = local.conflicts.all()
    assert (conflict.kind, conflict.path) == ("damaged", "/")
    assert "2 unsent changes" in conflict.detail
    assert [change.made for _, change in await unused_changes(ports.disk, conflict.ours)] == [4, 5]
    text = ports.disk.open(conflict.ours + ".txt")
    lines = (await text.read(0, 1 << 20)).decode().splitlines()
    assert ["Create parent=/ name=b'file 4'" in lines[0], len(lines)] == [True, 2]
    ports.disk.kill()
    local = await open_local(ports, lambda: None)
    assert len(list(local.conflicts.all())) == 1, "it is said once"
