"""The disks of a testbed lose power like real ones."""

import os
import subprocess

import pytest
import trio
from tidefs.deploy.fstest.testbed import disks
from tidefs.fs.ports.disk_real import RealDisk

from ...metaserver.live import until


@pytest.mark.full
@pytest.mark.ci
@pytest.mark.requires("loop")
async def test_a_disk_reboots_once_a_reader_has_closed_its_file(tmp_path):
    point, data = tmp_path / "disk", tmp_path / "data"
    disk = disks.Disk(point, data)
    await disk.create()
    try:
        before = RealDisk(str(data)).mount_id()
        async with trio.open_nursery() as nursery:
            with (data / "synced").open("wb") as held:
                os.fsync(held.fileno())
                (data / "unsynced").touch()
                disk.cut_power()
                nursery.start_soon(disk.reboot)
                await until(lambda: not data.exists())
        assert [path.name for path in data.iterdir()] == ["synced"]
        assert RealDisk(str(data)).mount_id() not in ("", before), "no server would notice the loss"
    finally:
        await trio.to_thread.run_sync(lambda: subprocess.run(["umount", point], check=False))
