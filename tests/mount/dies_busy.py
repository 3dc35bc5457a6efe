"""A client to be killed while it invalidates an entry of a directory with a pending request.

Usage: ``python dies_busy.py MOUNTPOINT``. The client prints "mounted", and never answers a mkdir.
"""

import sys
from pathlib import Path

import trio
from tidefs.client.fuse.mountinfo import mount_at
from tidefs.client.mount.watchdog import watchdog
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Caller
from tidefs.fs.ids import ROOT
from tidefs.tests.mount.drivers import mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

HOUR_MS = 3_600_000


class Busy(MemoryFileSystem):
    """A file system that never answers mkdir."""

    def __init__(self) -> None:
        super().__init__(trust_ms=HOUR_MS)
        self.asked = trio.Event()

    async def mkdir(self, parent: int, name: bytes, mode: int, caller: Caller) -> None:  # type: ignore[override]
        self.asked.set()
        await trio.sleep_forever()


async def main(point: Path) -> None:
    file_system = Busy()
    async with mounted(point, file_system, DriverName.KERNEL) as mount:
        await mount.run(lambda path: (path / "file").touch())
        at = mount_at(str(point))
        assert at is not None
        with watchdog(at.point, at.connection) as dog:
            dog.arm()
            sys.stdout.write("mounted\n")
            sys.stdout.flush()
            await file_system.asked.wait()
            await mount.invalidate_name(ROOT, b"file")
            await trio.sleep_forever()


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]))
