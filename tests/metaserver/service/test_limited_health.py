"""What a machine with limited access sees of the health checks."""

from tidefs.fs.ids import ROOT
from tidefs.fs.messages.disks import DiskState, DiskStatus, ReportDisks
from tidefs.fs.messages.health import WARNING
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.metaserver.service.health import checks
from tidefs.metaserver.state.tables.accesses import KeyRecords, Rotation
from tidefs.tests.metaserver.live import FakeChunkserver
from tidefs.tests.metaserver.service.guarded import server  # noqa: F401 - a fixture


def test_only_the_check_of_the_authority_is_hidden():
    assert set(checks.CHECKS) ^ set(checks.FOR_LIMITED) == {checks.check_authority}


async def test_a_limited_machine_learns_no_disk_and_no_retired_machine(server, monkeypatch):  # noqa: F811
    monkeypatch.setattr(KeyRecords, "rotation", lambda _: Rotation(exposed_to=("secret-host",)))
    server.network.principal = None
    chunkserver = await FakeChunkserver(server, 11).start()
    failed = [
        DiskStatus(f"/secret-{name}", name, DiskState.FAILED, "gone", 0, 0, 0, 0) for name in "ab"
    ]
    await chunkserver.peer.call(ReportDisks(failed, False))
    whole = repr(await server.owner.call(GetStatus()))
    assert all(word in whole for word in ("secret-host", "/secret-a", "AUTHORITY_EXPOSED"))
    limited = await (await server.reach("one user")).call(GetStatus())
    assert not any(word in repr(limited) for word in ("secret", "AUTHORITY"))
    assert [one.severity for one in limited.alerts if one.name == "DISK_FAILED"] == [WARNING]


async def test_a_limited_machine_learns_no_quota_of_others(server):  # noqa: F811
    await server.owner.change(SetVolume(ROOT, Settings(inodes_max=1)))
    whole = repr(await server.owner.call(GetStatus()))
    assert "volume root is nearly full" in whole
    assert "`tidefs volume set SOURCE root --files N`" in whole
    assert "nearly full" not in repr(await (await server.reach("one user")).call(GetStatus()))
