"""Finds out what this process can do on this machine, by trying it.

A user id or a device file proves nothing: the root of a container may be unable to mount, and an
ordinary user usually can. Each probe undoes its trial, and returns the obstacle or None. Commands
and tests use the same probes.
"""

import errno
import os
import stat
import tempfile
from pathlib import Path
from typing import NamedTuple

from ..client.fuse import attach, mountinfo
from ..client.options import MountOptions
from ..fs.errors import TideError
from .exits import Exit, Failure

FUSE_DEVICE = attach.DEVICE
FUSE_IN_DOCKER = "--device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined"
"""Docker's default AppArmor profile denies mount(2), whatever the capabilities."""
WITHOUT_FUSE = (
    "Without FUSE, you can use `tidefs semantics`, `tidefs up DIR` with `tidefs ls`, `cat` and"
    " `cp`, and the Python API"
)
_TRIAL_PREFIX = "tidefs-probe."


class Obstacle(NamedTuple):
    """Why a probe has failed, and how the user can change that."""

    cause: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.cause}; {self.remedy}"


def fuse() -> Obstacle | None:
    """Mount FUSE in the temporary directory, as this user."""
    if obstacle := fuse_prerequisites():
        return obstacle
    try:
        point = tempfile.mkdtemp(prefix=_TRIAL_PREFIX)
    except OSError as error:
        return Obstacle(
            f"no temporary directory can be created ({error.strerror})",
            "set TMPDIR to a writable directory",
        )
    try:
        # Closing the device aborts the connection, so no call can wait for this mount.
        os.close(attach.attach(point, "probe", MountOptions()))
        attach.detach(point, lazy=True)
    except TideError as error:
        return Obstacle(
            error.detail.replace(point, "a temporary directory"),
            f"if this is a container, start it with {FUSE_IN_DOCKER}",
        )
    finally:
        Path(point).rmdir()
    return None


def fuse_prerequisites() -> Obstacle | None:
    """The steps of ``fuse`` that mount nothing. Their result holds for every mount point, whereas a
    security module may permit mounts in some directories only."""
    if obstacle := _fuse_device():
        return obstacle
    if os.geteuid() == 0:
        if not attach.may_call_mount():
            return Obstacle(
                "root may not mount here, because it lacks the capability SYS_ADMIN",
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
