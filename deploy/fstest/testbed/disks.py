"""A disk for each server, which can fill up and lose power: an ext4 image on a loop device."""

import errno
import fcntl
import os
import shutil
import struct
import subprocess
from contextlib import suppress
from pathlib import Path

import trio

from ....fs import linux
from ....fs.limits import GIB
from ...machine import probes
from ...terminal.exits import Exit, Failure

SIZE_BYTES = 4 * GIB
"""The images are sparse. Mounts buffer no writes below WRITE_BACK_FREE_MIN_BYTES."""
RELEASE_MAX_S = 60
RELEASE_POLL_S = 0.05
FORMAT = ("-q", "-m0", "-Jsize=16", "-i65536", "-Elazy_itable_init=1,lazy_journal_init=1,nodiscard")
OPTIONS = "loop,nobarrier,noinit_itable,discard"
"""mount(8) frees the loop device at the unmount. The image itself never loses power, so barriers
would only add syncs of the machine's disk."""

_READS_IOCTL = 1 << (30 if os.uname().machine.startswith(("ppc", "mips", "sparc")) else 31)
EXT4_IOC_SHUTDOWN = _READS_IOCTL | 4 << 16 | ord("X") << 8 | 125
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
"""include/uapi/linux/ext4.h: stop all writes, without flushing data or the journal."""


async def _run(program: str, *arguments: str | Path) -> None:
    done = await trio.run_process(
        [probes.system_program(program) or program, *arguments],
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        start_new_session=True,
        check=False,
    )
    if done.returncode != 0:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"the faults disk-full and power-loss need a loop device, but {program} failed:"
            f" {' '.join(done.stdout.decode(errors='replace').split())}; omit them with --fault",
        )


class Disk:
    """The disk on the mount point ``point``. It takes over the data directory ``data``, which
    becomes a link."""

    def __init__(self, point: Path, data: Path) -> None:
        self._point = point
        self._image = point.with_suffix(".ext4")
        self._ballast = point / "ballast"
        self._data = data

    async def create(self) -> None:
        """Format and mount the disk. Failure."""
        self._point.mkdir(mode=0o700, parents=True)
        self._image.touch(mode=0o600)
        os.truncate(self._image, SIZE_BYTES)
        await _run("mkfs.ext4", *FORMAT, self._image)
        await self._mount()
        await trio.to_thread.run_sync(self._take_over)

    async def _mount(self) -> None:
        await _run("mount", "-text4", f"-o{OPTIONS}", self._image, self._point)

    def _take_over(self) -> None:
        self._data.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._data.symlink_to(shutil.move(self._data, self._point))
        self._sync()

    def _sync(self) -> None:
        descriptor = os.open(self._point, os.O_RDONLY)
        try:
            linux.syncfs(descriptor)
        finally:
            os.close(descriptor)

    def fill(self, spare_bytes: int) -> None:
        """Allocate all free space except ``spare_bytes``. Blocks."""
        size_bytes = shutil.disk_usage(self._point).free - spare_bytes
        with self._ballast.open("wb") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, max(1, size_bytes))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def free(self) -> None:
        """Undo ``fill``. Blocks."""
        with self._ballast.open("wb") as file:
            os.fsync(file.fileno())  # ext4 reuses the blocks only after a commit

    def cut_power(self) -> None:
        """Make the disk refuse all further writes, including those that are in the page cache."""
        descriptor = os.open(self._point, os.O_RDONLY)
        try:
            flags = struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH)
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, flags)
        finally:
            os.close(descriptor)

    async def reboot(self) -> None:
        """Mount the disk again after ``cut_power``, once its server has exited. Failure."""
        await self._unmount()
        self._point.mkdir(mode=0o700)
        await self._wait_until_released()
        await self._mount()
        await trio.to_thread.run_sync(self._sync)

    async def remove(self) -> None:
        """Delete the disk, once its server has exited. Failure."""
        await self._unmount()
        self._image.unlink()

    async def _unmount(self) -> None:
        # Clients that read replicas directly close a file when its path is gone
        # (client/servers/local_chunks.py).
        await _run("umount", "--lazy", self._point)
        # A mount namespace that another program has created meanwhile holds a copy of the mount,
        # and mount(8) would reuse its failed file system. Removing the mount point detaches such
        # copies (mount_namespaces(7), "Restrictions on mount namespaces").
        self._point.rmdir()

    async def _wait_until_released(self) -> None:
        """Wait until the failed file system has lost its last user, and with it its loop device."""
        with trio.move_on_after(RELEASE_MAX_S):
            while self._has_loop_device():  # noqa: ASYNC110
                await trio.sleep(RELEASE_POLL_S)
            return
        raise Failure(
            Exit.FAILURE,
            f"a process has kept a file on {self._point} open for {RELEASE_MAX_S} s; end the"
            " programs that use the temporary directory, and repeat the test",
        )

    def _has_loop_device(self) -> bool:
        """See Documentation/ABI/testing/sysfs-block-loop."""
        for path in Path("/sys/block").glob("loop*/loop/backing_file"):
            with suppress(OSError):  # the device was just released
                if path.read_bytes().rstrip(b"\n") == os.fsencode(self._image):
                    return True
        return False
