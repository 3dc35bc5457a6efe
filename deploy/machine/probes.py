"""Finds out what this process can do on this machine, by trying it.

A user id or a device file proves nothing: the root of a container may be unable to mount, and an
ordinary user usually can. Each probe undoes its trial, and returns the obstacle or None. Commands
and tests use the same probes.
"""

import errno
import os
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import NamedTuple

from ...client.fuse import attach, callers, mountinfo
from ...client.options import MountOptions
from ...fs.errors import TideError
from ..terminal.exits import Exit, Failure
from .user_ids import MADE_UP, can_act_as

FUSE_DEVICE = attach.DEVICE
FUSE_IN_DOCKER = "--device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined"
"""Docker's default AppArmor profile denies mount(2), whatever the capabilities."""
WITHOUT_FUSE = (
    "Without FUSE, you can use `tidefs semantics`, `tidefs up DIR` with `tidefs ls`, `cat` and"
    " `cp`, and the Python API"
)
DROP_CACHES = Path("/proc/sys/vm/drop_caches")
LOOP_CONTROL = "/dev/loop-control"
_IN_CONTAINER = "if this is a container, start it with --privileged"
_NO_SYS_ADMIN = "root may not mount here, because it lacks the capability SYS_ADMIN"
_IMAGE_BYTES = 1 << 20


class Obstacle(NamedTuple):
    """Why a probe has failed, and how the user can change that."""

    cause: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.cause}; {self.remedy}"


def _in_temporary_directory(trial: Callable[[Path], Obstacle | None]) -> Obstacle | None:
    try:
        with tempfile.TemporaryDirectory(prefix="tidefs-probe.") as directory:
            return trial(Path(directory).resolve())
    except OSError as error:
        return Obstacle(
            f"the temporary directory is unusable ({error.strerror})",
            "set TMPDIR to a writable directory",
        )


# --- FUSE ----------------------------------------------------------------------------------------


def fuse() -> Obstacle | None:
    """Mount FUSE in the temporary directory, as this user."""
    return fuse_prerequisites() or _in_temporary_directory(_mount_fuse)


def _mount_fuse(point: Path) -> Obstacle | None:
    try:
        # Closing the device aborts the connection, so no call can wait for this mount.
        os.close(attach.attach(str(point), "probe", MountOptions()))
        attach.detach(str(point), lazy=True)
    except TideError as error:
        return Obstacle(error.detail, f"if this is a container, start it with {FUSE_IN_DOCKER}")
    return None


def fuse_prerequisites() -> Obstacle | None:
    """The steps of ``fuse`` that mount nothing. Their result holds for every mount point, whereas a
    security module may permit mounts in some directories only."""
    if obstacle := _fuse_device():
        return obstacle
    if os.geteuid() == 0:
        if not attach.may_call_mount():
            return Obstacle(
                _NO_SYS_ADMIN,
                f"start the container with {FUSE_IN_DOCKER}",
            )
    elif not attach.has_fusermount():
        return Obstacle(f"{mountinfo.FUSERMOUNT} is missing", "install fuse3, or mount as root")
    return None


def _fuse_device() -> Obstacle | None:
    try:
        if not stat.S_ISCHR(os.stat(FUSE_DEVICE).st_mode):
            return Obstacle(f"{FUSE_DEVICE} is not a device", "remove it, and run `modprobe fuse`")
        os.close(os.open(FUSE_DEVICE, os.O_RDWR | os.O_CLOEXEC))
    except OSError as error:
        remedy = (
            f"load the kernel module (modprobe fuse), or start the container with {FUSE_IN_DOCKER}"
        )
        if error.errno == errno.EACCES:
            remedy = f"ask root for `chmod 666 {FUSE_DEVICE}`, its usual mode, or mount as root"
        elif error.errno == errno.EPERM:
            remedy = f"give the container or the service the device (--device {FUSE_DEVICE})"
        return Obstacle(f"{FUSE_DEVICE} cannot be opened ({error.strerror})", remedy)
    return None


def refuse_mounts(obstacle: Obstacle | None) -> None:
    """Raise the Failure of a command that must mount, if a probe of FUSE has found an obstacle."""
    if obstacle:
        raise Failure(Exit.MISSING_PREREQUISITE, f"cannot mount: {obstacle}. {WITHOUT_FUSE}")


# --- privileges ----------------------------------------------------------------------------------


def other_users() -> Obstacle | None:
    """Give a file to other users, and act as them."""

    def trial(directory: Path) -> Obstacle | None:
        (file := directory / "file").touch()
        for user in MADE_UP:
            try:
                os.chown(file, user, user)
            except OSError as error:
                return _denied(f"give a file to user {user}", error.strerror)
            if not can_act_as(user):
                return _denied(f"act as user {user}", "setfsuid(2) has no effect")
        return None

    return _in_temporary_directory(trial)


def device_files() -> Obstacle | None:
    """Create a device file."""

    def trial(directory: Path) -> Obstacle | None:
        try:
            os.mknod(directory / "null", stat.S_IFCHR, os.stat(os.devnull).st_rdev)
        except OSError as error:
            return _denied("create a device file", error.strerror)
        return None

    return _in_temporary_directory(trial)


def mounts() -> Obstacle | None:
    """Mount a tmpfs, in a mount namespace that ends with the trial."""
    if os.geteuid() == 0 and not attach.may_call_mount():
        return Obstacle(_NO_SYS_ADMIN, _IN_CONTAINER)
    return _in_temporary_directory(
        lambda point: _unshared("mount a tmpfs", ["--mount"], "mount", "-ttmpfs", "probe", point)
    )


def namespaces() -> Obstacle | None:
    """Create mount, PID and UTS namespaces with their own /proc."""
    options = ["--mount", "--pid", "--uts", "--fork", "--mount-proc"]
    return mounts() or _unshared("create namespaces", options, "true")


def networks() -> Obstacle | None:
    """Create a network namespace with a bridge and a pair of virtual Ethernet devices."""
    what = "create a network namespace"
    return (
        _unshared(what, ["--net"], "true")
        or _unshared(what, ["--net"], "ip", "link", "add", "type", "bridge")
        or _unshared(what, ["--net"], "ip", "link", "add", "type", "veth")
    )


def tun_devices() -> Obstacle | None:
    """Create a TUN device in a network namespace."""
    return _unshared("create a TUN device", ["--net"], "ip", "tuntap", "add", "mode", "tun")


@cache
def loop_devices() -> Obstacle | None:
    """Format an image with ext4, and mount it through a loop device."""

    def trial(directory: Path) -> Obstacle | None:
        what = "mount an ext4 image"
        image = directory / "image"
        try:  # mount(8) would not give the reason
            os.close(os.open(LOOP_CONTROL, os.O_RDWR | os.O_CLOEXEC))
        except OSError as error:
            return Obstacle(
                f"there are no loop devices ({LOOP_CONTROL}: {error.strerror})",
                "run `modprobe loop`, or start the container with --privileged",
            )
        image.touch()
        os.truncate(image, _IMAGE_BYTES)
        return _run(what, "mkfs.ext4", "-q", image) or _unshared(
            what, ["--mount"], "mount", "-text4", "-oloop", image, directory
        )

    return mounts() or _in_temporary_directory(trial)


def drop_caches() -> Obstacle | None:
    """Open the file that drops the kernel's caches. A write would slow down the whole machine."""
    try:
        os.close(os.open(DROP_CACHES, os.O_WRONLY | os.O_CLOEXEC))
    except OSError as error:
        return _denied(f"write to {DROP_CACHES}", error.strerror)
    return None


def system_calls_of_others() -> Obstacle | None:
    """Whether a mount can see which system call each thread of the machine is making."""
    if callers.can_inspect_all():
        return None
    return Obstacle(
        "the system calls of other processes are not visible",
        "run as root; if this is a container, start it with --privileged --pid=host",
    )


def kernel_stacks() -> Obstacle | None:
    """Read where this thread waits in the kernel (proc_pid_stack(5))."""
    try:
        Path("/proc/self/stack").read_bytes()
    except FileNotFoundError:
        return Obstacle("the kernel shows no stacks", "use a kernel with CONFIG_STACKTRACE")
    except OSError as error:
        return _denied("read kernel stacks", error.strerror)
    return None


def _denied(what: str, reason: str | None) -> Obstacle:
    """The obstacle of a trial that has failed. The user id only explains the failure."""
    if os.geteuid() != 0:
        return Obstacle("it needs root", "run as root")
    return Obstacle(f"root cannot {what} here ({reason})", _IN_CONTAINER)


# --- programs ------------------------------------------------------------------------------------

_PACKAGES = {"ip": "iproute2", "mkfs.ext4": "e2fsprogs", "mount": "mount", "unshare": "util-linux"}


def system_program(name: str) -> str | None:
    """The path of a program, which may be in a directory that PATH omits."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")


def _missing(name: str) -> Obstacle:
    return Obstacle(f"{name} is not installed", f"install {_PACKAGES.get(name, name)}")


def _unshared(what: str, options: list[str], name: str, *arguments: str | Path) -> Obstacle | None:
    """Run a program in new namespaces, with which its mounts and devices disappear."""
    if (program := system_program(name)) is None:
        return _missing(name)
    return _run(what, "unshare", *options, program, *arguments)


def _run(what: str, name: str, *arguments: str | Path) -> Obstacle | None:
    if (program := system_program(name)) is None:
        return _missing(name)
    done = subprocess.run(
        [program, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    return _denied(what, " ".join(done.stderr.split())) if done.returncode else None
