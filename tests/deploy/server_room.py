"""Machines that can lose power and disks: network namespaces with ext4 file systems."""

import fcntl
import logging
import os
import re
import shutil
import signal
import struct
import subprocess
from contextlib import suppress

from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.deploy.machines import Machine
from tidefs.tests.namespaces import run
from tidefs.tests.waiting import wait_until

DISK_BYTES = 4 << 30
# include/uapi/linux/ext4.h. With this flag, ext4 writes neither its journal nor dirty pages, and
# answers every later call with EIO.
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2

log = logging.getLogger(__name__)


class Disk:
    """An ext4 file system in a sparse file."""

    def __init__(self, point):
        self.point = point
        self._image = point.with_suffix(".img")
        point.mkdir()
        self.replace()

    def replace(self):
        """Replace this disk with an empty disk."""
        self.unmount()
        self._image.unlink(missing_ok=True)
        with self._image.open("wb") as image:
            image.truncate(DISK_BYTES)
        run("mkfs.ext4", "-q", "-E", "lazy_journal_init=1", self._image)

    def mount(self):
        # Another mount namespace may keep the failed file system alive, and mount(8) reuses the
        # loop device of a file ("Loop-device support"). A copy gets a new device.
        copy = self._image.with_suffix(".copy")
        run("cp", "--sparse=always", self._image, copy)
        copy.replace(self._image)
        run("mount", "-o", "loop,noinit_itable", self._image, self.point)

    def fail(self):
        """Discard unsynced data, and fail all further I/O."""
        descriptor = os.open(self.point, os.O_RDONLY)
        try:
            flags = struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH)
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, flags)
        finally:
            os.close(descriptor)

    def is_mounted(self):
        with open("/proc/self/mounts") as mounts:
            return f" {self.point} " in mounts.read()

    def unmount(self):
        while self.is_mounted():
            wait_until(lambda: _succeeds("umount", self.point))


def _succeeds(*command):
    return not subprocess.run(command, capture_output=True, check=False).returncode


class Server(Machine):
    """A machine with two disks. Its servers run under `tidefs up --foreground`."""

    def __init__(self, net, name, directory):
        super().__init__(net, name, directory)
        self.address = net.address(name)
        self.disks = [Disk(self.directory / "system"), Disk(self.directory / "data")]
        self.cluster_directory = self.disks[0].point / "cluster"
        self.home = self.disks[0].point
        self._supervisor = None
        self.power_on()

    def _environment(self):
        """The journals of its mounts lose power with the machine."""
        return {**super()._environment(), "XDG_STATE_HOME": str(self.home)}

    def power_on(self):
        for disk in self.disks:
            disk.mount()
        run(*self.net.inside(self.name, "ip", "link", "set", "eth0", "up"))

    def supervise(self):
        """Start the service, as systemd would."""
        with (self.directory / "supervisor.log").open("ab") as log:
            self._supervisor = self.start(
                "up", self.cluster_directory, "--foreground", "--no-create", output=log
            )

    def boot(self):
        self.power_on()
        self.supervise()

    def unplug(self):
        """The first half of a power cut: no packet leaves, and no process continues."""
        run(*self.net.inside(self.name, "ip", "link", "set", "eth0", "down"))
        self._signal(signal.SIGSTOP)

    def power_off(self):
        self.unplug()
        for disk in self.disks:
            if disk.is_mounted():
                with suppress(OSError):  # it has failed already
                    disk.fail()
        wait_until(lambda: not self._signal(signal.SIGKILL))
        if self._supervisor is not None:
            self._supervisor.wait()
        for disk in self.disks:
            disk.unmount()

    def lose_disks(self):
        """The machine returns with empty disks."""
        self.power_off()
        for disk in self.disks:
            disk.replace()
        self.power_on()

    def lose_metaserver(self):
        """Reboot the machine, and delete the directory of its metaserver."""
        self.power_off()
        self.power_on()
        for directory in self.cluster_directory.glob("meta-*"):
            shutil.rmtree(directory)
        self.supervise()

    def servers_run(self):
        """Whether the supervisor has started a metaserver and a chunkserver."""
        return len(open_cluster(self.cluster_directory).running()) == 2

    def _signal(self, number):
        pids = self.net.pids(self.name)
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        return pids

    def command(self, *words, check=True):
        """Run a command in which DIR stands for the cluster directory; return its output."""
        log.info("%s$ tidefs %s", self.name, " ".join(map(str, words)))
        done = self.tidefs(
            *(self.cluster_directory if one == "DIR" else one for one in words), check=check
        )
        return done.stdout + done.stderr


def found(pattern, text):
    """The first group of a pattern that must occur."""
    match = re.search(pattern, text)
    assert match, f"no {pattern!r} in: {text}"
    return match[1]
