"""Mounts and unmounts without libfuse: opens /dev/fuse and mounts it on a directory.

Root calls mount(2), with the options in the kernel's Documentation/filesystems/fuse.rst. Other
users run fusermount3, a set-user-id program that passes the opened device back over a socket
(SCM_RIGHTS; fuse(8) and libfuse's lib/mount.c describe its interface).
"""

import ctypes
import errno
import os
import shutil
import socket
import stat
import subprocess
from pathlib import Path

from ...fs import local_paths
from ...fs.errors import Code, TideError
from ..options import LABELS, AccessTimes, MountOptions
from . import helper_process, helper_program, mountinfo

DEVICE = "/dev/fuse"
SELINUX = "/sys/fs/selinux"
APPARMOR_ENABLED = "/sys/module/apparmor/parameters/enabled"
APPARMOR_PROFILE = "/etc/apparmor.d/fusermount3"
USERS_SHOWN = 5
BUSY_ATTEMPTS = 40
"""The mount of an ordinary user is busy during each call of its replayer (`client/notify/`)."""
COMMUNICATION = "_FUSE_COMMFD"
"""The environment variable that gives fusermount3 its end of the socket."""

# mount(2), sys/mount.h
MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_NOEXEC = 8
MS_REMOUNT = 32
MS_NOSYMFOLLOW = 256
MS_NOATIME = 1 << 10
MS_NODIRATIME = 1 << 11
MS_RELATIME = 1 << 21
MS_STRICTATIME = 1 << 24

_ATIME_FLAGS = {
    AccessTimes.NEVER: MS_NOATIME,
    AccessTimes.RELATIVE: MS_RELATIME,
    AccessTimes.ALWAYS: MS_STRICTATIME,
}


def attach(point: str, name: str, options: MountOptions) -> int:
    """Mount, and return the descriptor of /dev/fuse (non-blocking, close-on-exec).

    ``name`` appears in the mount table. Raises NOT_PERMITTED with the reason from the kernel or
    fusermount3, or NOT_SUPPORTED if a prerequisite is missing on this machine.
    """
    check_rights(options)
    if os.geteuid() == 0:
        return _attach_as_root(point, name, options)
    return _attach_as_user(point, name, options)


def check_rights(options: MountOptions) -> None:
    """Raise NOT_PERMITTED if this user may not use one of the options."""
    if os.geteuid() == 0:
        return
    for option, wanted in (
        ("suid", options.suid),
        ("dev", options.devices),
        ("nosymfollow", not options.symbolic_links),
        *((label, bool(getattr(options, label))) for label in LABELS),
    ):
        if wanted:
            raise TideError(
                Code.NOT_PERMITTED, f"-o {option}: only root may mount with this option"
            )


def may_call_mount() -> bool:
    """Whether the kernel lets this process call mount(2). It checks the privilege before it rejects
    this call for its lack of a type (path_mount and do_new_mount in fs/namespace.c)."""
    ctypes.CDLL(None, use_errno=True).mount(None, b"/", None, ctypes.c_ulong(0), None)
    return ctypes.get_errno() != errno.EPERM


def has_fusermount() -> bool:
    """Whether the program through which users mount and unmount is installed."""
    return _fusermount() is not None


def _fusermount() -> str | None:
    """The search skips TideFS mounts, which may hang. On a home directory, one has ~/.local/bin."""
    local = (entry for entry in os.get_exec_path() if mountinfo.first_mount_on(entry) is None)
    return shutil.which(mountinfo.FUSERMOUNT, path=os.pathsep.join(local))


def _find_fusermount(verb: str) -> str:
    if (program := _fusermount()) is None:
        raise TideError(
            Code.NOT_SUPPORTED,
            f"{mountinfo.FUSERMOUNT} is missing: install fuse3, or {verb} as root",
        )
    return program


def open_to_others(options: MountOptions) -> bool:
    """Whether users other than the mounting user may access the mount."""
    return os.geteuid() == 0 if options.allow_other is None else options.allow_other


def flags_of(options: MountOptions) -> int:
    """The ``mountflags`` of mount(2)."""
    flags = _ATIME_FLAGS[options.access_times]
    for flag, wanted in (
        (MS_RDONLY, options.read_only),
        (MS_NOSUID, not options.suid),
        (MS_NODEV, not options.devices),
        (MS_NOEXEC, not options.programs),
        (MS_NOSYMFOLLOW, not options.symbolic_links),
        (MS_NODIRATIME, not options.directory_access_times),
    ):
        if wanted:
            flags |= flag
    return flags


def labels_of(options: MountOptions) -> list[str]:
    """The SELinux options. Like mount(8), this omits them on a system without SELinux."""
    if not local_paths.is_directory(SELINUX, if_unknown=False):
        return []
    return [f"{label}={value}" for label in LABELS if (value := getattr(options, label))]


def fuse_options(name: str, options: MountOptions) -> list[str]:
    """All options in the form that libfuse and fusermount3 accept after ``-o``.

    Neither accepts relatime or strictatime, which the kernel ignores for FUSE.
    """
    source = mountinfo.source_of(name).replace("\\", "\\\\").replace(",", "\\,")
    names = [f"fsname={source}", "subtype=tidefs", "default_permissions"]
    for option, wanted in (
        ("allow_other", open_to_others(options)),
        ("ro", options.read_only),
        ("suid", options.suid),
        ("dev", options.devices),
        ("noexec", not options.programs),
        ("noatime", options.access_times is AccessTimes.NEVER),
        ("nosymfollow", not options.symbolic_links),
    ):
        if wanted:
            names.append(option)
    return names + labels_of(options)


def _attach_as_root(point: str, name: str, options: MountOptions) -> int:
    try:
        device = os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as error:
        raise TideError(Code.NOT_SUPPORTED, f"{DEVICE}: {error.strerror}") from None
    try:
        data = [
            f"fd={device}",
            f"rootmode={stat.S_IFMT(os.stat(point).st_mode):o}",
            f"user_id={os.geteuid()}",
            f"group_id={os.getegid()}",
            "default_permissions",
        ]
        if open_to_others(options):
            data.append("allow_other")
        data += labels_of(options)
        _mount(mountinfo.source_of(name), point, mountinfo.TYPE, flags_of(options), ",".join(data))
    except OSError as error:
        os.close(device)
        raise refusal(point, _describe(error)) from None
    return device


def _mount(source: str, point: str, kind: str, flags: int, data: str) -> None:
    """Call mount(2). Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    done = libc.mount(
        os.fsencode(source),
        os.fsencode(point),
        kind.encode(),
        ctypes.c_ulong(flags),
        data.encode(),
    )
    helper_program.check(done, point)


def set_read_only(mount: mountinfo.Mount, *, read_only: bool) -> None:
    """Remount read-only or writable. Raises OSError. A remount clears the flags that are not
    repeated, except for the atime flags (mount(2))."""
    kept = {
        "nosuid": MS_NOSUID,
        "nodev": MS_NODEV,
        "noexec": MS_NOEXEC,
        "nosymfollow": MS_NOSYMFOLLOW,
    }
    flags = sum(kept.get(option, 0) for option in set(mountinfo.options_of(mount)))
    _mount("", mount.point, mount.type, MS_REMOUNT | flags | (MS_RDONLY if read_only else 0), "")


def _describe(error: OSError) -> str:
    if error.errno == errno.EPERM:
        return "root lacks the capability to mount here (a container needs --cap-add SYS_ADMIN)"
    if error.errno == errno.ENODEV:
        return "the kernel has no FUSE: modprobe fuse"
    return error.strerror or str(error)


def _attach_as_user(point: str, name: str, options: MountOptions) -> int:
    program = _find_fusermount("mount")
    parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    with parent_end:
        with child_end:
            process = subprocess.Popen(
                [mountinfo.FUSERMOUNT, "-o", ",".join(fuse_options(name, options)), "--", point],
                executable=program,
                env={**os.environ, COMMUNICATION: str(child_end.fileno())},
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                pass_fds=[child_end.fileno()],
                text=True,
            )
        _, descriptors, _, _ = socket.recv_fds(parent_end, 1, 1)
        _, stderr = process.communicate()
    if not descriptors:
        raise refusal(point, stderr.strip() or f"{mountinfo.FUSERMOUNT} gives no reason")
    os.set_inheritable(descriptors[0], False)
    os.set_blocking(descriptors[0], False)
    return descriptors[0]


def refusal(point: str, reason: str) -> TideError:
    """The error for a mount that the kernel or fusermount3 has refused."""
    if os.geteuid() != 0 and _confines_fusermount():
        reason += (
            f". If that is AppArmor's refusal: {APPARMOR_PROFILE} permits mounts only below a few"
            " directories. Choose a mount point below your home directory, /mnt or /tmp, or have"
            " root add rules for this one to /etc/apparmor.d/local/fusermount3"
        )
    return TideError(Code.NOT_PERMITTED, f"{point} cannot be mounted: {reason}")


def _confines_fusermount() -> bool:
    """Whether AppArmor is enabled and has a profile for fusermount3, as on Ubuntu from 25.04 on.
    Its refusal is a plain EACCES, and only root can read its log or the list of loaded profiles."""
    try:
        os.stat(APPARMOR_PROFILE)
        return Path(APPARMOR_ENABLED).read_text().strip() == "Y"
    except OSError:
        return False


# --- unmounting ----------------------------------------------------------------------------------


def detach(point: str, *, lazy: bool) -> None:
    """Unmount. With ``lazy``, a busy mount is detached and ends when its last user does.

    Raises BUSY if the mount is in use, NOT_PERMITTED if this user may not unmount it, and
    DEVICE_ERROR for any other failure.
    """
    unmount = _unmount_as_root if os.geteuid() == 0 else _unmount_as_user
    number, reason = unmount(point, lazy)
    if not number:
        return
    if number == errno.EBUSY:
        raise TideError(
            Code.BUSY,
            f"{point} is in use{_users(point)}; close the files that are open in it, and leave its"
            " directories",
        )
    code = Code.NOT_PERMITTED if number == errno.EPERM else Code.DEVICE_ERROR
    raise TideError(code, f"{point} cannot be unmounted: {reason}")


def _unmount_as_root(point: str, lazy: bool) -> tuple[int, str]:
    """Unmount with umount2(2). Returns the errno (0 on success) and its description."""
    try:
        helper_process.unmount(point, lazy=lazy)
    except OSError as error:
        number = error.errno or errno.EIO
        return number, os.strerror(number)
    return 0, ""


def _unmount_as_user(point: str, lazy: bool) -> tuple[int, str]:
    """Unmount with fusermount3, which may unmount its caller's mounts. Returns errno and reason."""
    program = _find_fusermount("unmount")
    for _ in range(BUSY_ATTEMPTS):
        done = subprocess.run(
            [mountinfo.FUSERMOUNT, "-uz" if lazy else "-u", point],
            executable=program,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode == 0:
            return 0, ""
        if "busy" not in (reason := done.stderr.strip()):
            return errno.EPERM, reason
    return errno.EBUSY, reason


def _users(point: str) -> str:
    """The processes that use the mount, as a part of a message."""
    users = [str(pid) for pid in process_ids() if uses(pid, point)]
    if not users:
        return ""
    more = ", ..." if len(users) > USERS_SHOWN else ""
    return f" by process {', '.join(users[:USERS_SHOWN])}{more}"


def process_ids() -> list[int]:
    """All processes of this machine, in order."""
    return sorted(int(name) for name in os.listdir("/proc") if name.isdigit())


def uses(pid: int, point: str) -> bool:
    """Whether a process has an open file, its executable, or its root or working directory below
    ``point``."""
    links = [f"/proc/{pid}/cwd", f"/proc/{pid}/root", f"/proc/{pid}/exe"]
    try:
        links += [f"/proc/{pid}/fd/{name}" for name in os.listdir(f"/proc/{pid}/fd")]
        for link in links:
            target = os.readlink(link)
            if target == point or target.startswith(point + "/"):
                return True
    except OSError:
        return False  # the process has exited, or belongs to another user
    return False
