"""Inspects the thread that sent a FUSE request, through /proc (proc(5)).

A thread is identified by the id in its request. Id 0 is a thread that has no id on this machine and
cannot be inspected. For the coherence of the kernel's caches, inspection only shortens waits that
end without it too (``Callers``).

Several results depend on whether a thread *holds* a directory, that is, the lock of its inode
(``i_rwsem``). A thread that resolves a path holds none: Linux does that in ``link_path_walk``
(fs/namei.c), which checks search permission on the directory before each component. A thread that
creates or removes a name also checks write permission, when it holds the directory and has looked
up its names.
"""

import ctypes
import errno
import os
import re
import signal
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import IntEnum
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple

import trio

from ...fs import local_paths
from ...fs.attributes import Attributes
from ...fs.limits import KERNEL_REPLY_POLL_US
from ...fs.permissions import User
from ...fs.process.proc_stat import stat_fields


class _Processes:
    """The proc file system that shows the pid namespace of the process that mounted. The kernel
    reports the ids of that namespace (fs/fuse/dev.c, ``fuse_get_req``), also after a takeover."""

    directory = "/proc"


def use_processes_in(descriptor: int) -> None:
    """Inspect threads through an open proc file system, which must stay open."""
    _Processes.directory = f"/proc/self/fd/{descriptor}"


def processes_directory() -> str:
    """The proc file system in which threads are inspected."""
    return _Processes.directory


class ProcessesDirectory:
    """``processes_directory`` as a path, for objects that are created before a takeover ends."""

    def __fspath__(self) -> str:
        return _Processes.directory


def pid_namespace() -> int:
    """The inode number that identifies the pid namespace of this process (namespaces(7)); 0 if the
    kernel has no such namespaces."""
    try:
        return os.stat("/proc/self/ns/pid").st_ino
    except OSError:
        return 0


def directory_of(thread: int) -> str:
    """The directory of a thread in the proc file system."""
    return f"{_Processes.directory}/{thread}"


def _status(thread: int, field: bytes) -> list[bytes]:
    """The words of one field of proc_pid_status(5); empty if it is not readable."""
    try:
        status = Path(f"{directory_of(thread)}/status").read_bytes()
    except OSError:
        return []
    return status.partition(b"\n%s:" % field)[2].partition(b"\n")[0].split()


# --- whether the thread is terminating -----------------------------------------------------------


def _mask(signals: Iterable[signal.Signals]) -> int:
    return sum(1 << number - 1 for number in signals)


_KILL = _mask([signal.SIGKILL])
_HARMLESS = _mask(
    [
        signal.SIGCHLD,
        signal.SIGURG,
        signal.SIGWINCH,
        signal.SIGCONT,
        signal.SIGSTOP,
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
    ]
)
"""The signals whose default action does not terminate a process (signal(7))."""

_EXITING = 0x4
"""PF_EXITING of the kernel's task flags (<linux/sched.h>), the ninth field of proc_pid_stat(5)."""
_FLAGS_BEHIND_NAME = 6
_START_BEHIND_NAME = 19


@lru_cache(maxsize=64)
def process_of(thread: int) -> int:
    """The process id of a thread; 0 if unknown. The result is cached, since Linux reuses an id only
    after all others (kernel/pid.c, ``idr_alloc_cyclic``)."""
    return next(map(int, _status(thread, b"Tgid")), thread)


def user_of(thread: int, uid: int, gid: int) -> User:
    """The user of a request, with the supplementary groups of its thread if they are readable."""
    return User(uid, [gid, *map(int, _status(thread, b"Groups"))])


class Capability(IntEnum):
    """The capabilities over files (<linux/capability.h>)."""

    CHOWN = 0
    DAC_OVERRIDE = 1
    FOWNER = 3
    FSETID = 4


def is_capable(thread: int, capability: Capability, inode: Attributes) -> bool:
    """Whether a thread is known to have a capability, in a user namespace that maps the owner and
    group of an inode (user_namespaces(7))."""
    directory = Path(directory_of(thread))
    try:
        return (
            any(int(effective, 16) >> capability & 1 for effective in _status(thread, b"CapEff"))
            and _maps(directory / "uid_map", inode.uid)
            and _maps(directory / "gid_map", inode.gid)
        )
    except OSError:
        return False


def _maps(id_map: Path, number: int) -> bool:
    ranges = (map(int, line.split()) for line in id_map.read_text().splitlines())
    return any(first <= number < first + count for _, first, count in ranges)


def uptime_s() -> float:
    """The time on the clock of ``started_before`` (proc_uptime(5))."""
    return float(Path("/proc/uptime").read_text().split()[0])


def started_before(process: int, time_s: float) -> bool:
    """Whether a process may have existed at this time."""
    stat = stat_fields(directory_of(process))
    return not stat or int(stat[_START_BEHIND_NAME]) / os.sysconf("SC_CLK_TCK") <= time_s


def is_dying(thread: int) -> bool:
    """Whether a pending signal will terminate the thread. True for a thread that cannot be
    inspected, so that it does not hang for ever."""
    try:
        status = Path(f"{directory_of(thread)}/status").read_text(errors="replace")
    except OSError:
        return True
    fields = dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
    pending, shared, blocked, ignored, caught = (
        int(fields[name], 16) for name in ("SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt")
    )
    deadly = (pending | shared) & ~(blocked | ignored | caught | _HARMLESS)
    return bool(deadly | pending & _KILL)


def is_exiting(thread: int) -> bool:
    """Whether the thread is exiting, so that no application sees the error of a close(2)."""
    stat = stat_fields(directory_of(thread))
    return not stat or bool(int(stat[_FLAGS_BEHIND_NAME]) & _EXITING)


# --- its process, ancestors and files ------------------------------------------------------------

_tgkill = getattr(ctypes.CDLL(None, use_errno=True), "tgkill", None)


def is_thread_of(thread: int, process: int) -> bool:
    """tgkill(2) with signal 0 sends nothing, and fails with ESRCH unless the process has the
    thread. It cannot be used after a takeover from another pid namespace."""
    if thread == process or not (thread and process):
        return thread == process
    if _tgkill is None or processes_directory() != "/proc":
        return local_paths.exists(f"{directory_of(process)}/task/{thread}")
    return _tgkill(process, thread, 0) == 0 or ctypes.get_errno() != errno.ESRCH


def current_process_of(thread: int) -> int:
    """Like ``process_of``, but correct even if the id of the thread was reused."""
    if _tgkill is not None and processes_directory() == "/proc":
        process = process_of(thread)
        if process and (_tgkill(process, thread, 0) == 0 or ctypes.get_errno() != errno.ESRCH):
            return process
        process_of.cache_clear()
    return next(lineage(thread), 0)


class CallerJob(NamedTuple):
    """A process and its process group; 0: unknown."""

    process: int
    group: int


def current_job_of(thread: int) -> CallerJob:
    """The job of a thread. The first id of a line is that in the pid namespace of the proc file
    system (proc_pid_status(5))."""
    try:
        status = Path(f"{directory_of(thread)}/status").read_bytes()
    except OSError:
        return CallerJob(0, 0)
    ids = dict(re.findall(rb"\n(Tgid|NSpgid):\s*(\d+)", status))
    return CallerJob(int(ids.get(b"Tgid", 0)), int(ids.get(b"NSpgid", 0)))


job_of = lru_cache(maxsize=64)(current_job_of)
"""Cached like ``process_of``."""


def group_exists(group: int) -> bool:
    """Whether a process group may have members. Signal 0 sends nothing (kill(2))."""
    try:
        if processes_directory() == "/proc":
            os.killpg(group, 0)
    except OSError as error:
        return error.errno != errno.ESRCH
    return True


def threads_of(process: int) -> list[int]:
    """The threads of a process, as far as they can be inspected."""
    try:
        return list(map(int, os.listdir(f"{directory_of(process)}/task")))
    except OSError:
        return [process]


def exists(thread: int) -> bool:
    """Whether a thread is known not to have ended."""
    return os.access(directory_of(thread), os.F_OK)


def has_inherited(thread: int, opener: int) -> bool:
    """Whether the thread that opened a file, ``opener``, is still running, and ``thread`` belongs
    to another process, such as a child (fork(2)).

    The kernel writes the pages of a mapping without identifying the process. In a mode where a
    close publishes the writes of the closing process, those pages are attributed to the process
    that opened the file. An exiting child therefore publishes no unfinished data.
    """
    if thread == opener or not (thread and opener):
        return False
    return exists(opener) and not local_paths.exists(f"{directory_of(thread)}/task/{opener}")


def lineage(thread: int) -> Iterator[int]:
    """The process of a thread and then its ancestors, as far as they can be inspected."""
    with suppress(OSError):
        while thread:
            status = Path(f"{directory_of(thread)}/status").read_bytes()
            process, thread = map(int, re.findall(rb"\n(?:Tgid|PPid):\s*(\d+)", status))
            yield process


def open_files(thread: int) -> set[int] | None:
    """The st_ino of each file of which a thread has a descriptor; None if that is unknown. Unlike
    stat(2) of the descriptors, reading fdinfo sends no request to this mount."""
    try:
        return set(filter(None, _file_numbers(thread))) or None
    except OSError:
        return None


def _file_numbers(thread: int) -> Iterator[int | None]:
    """The st_ino for each descriptor; None before Linux 5.14. Raises OSError."""
    for descriptor in Path(f"{directory_of(thread)}/fdinfo").iterdir():
        with suppress(FileNotFoundError):
            found = re.search(rb"\nino:\s*(\d+)", descriptor.read_bytes())
            yield None if found is None else int(found[1])


def is_closed_by_all(number: int, thread: int, opener: int) -> bool:
    """Whether the file with this st_ino is known to be open neither in a closing thread, nor in
    the thread that opened it, nor in their descendants. close(2) removes its descriptor before it
    sends FLUSH (fs/open.c)."""
    if not (thread and opener):
        return False
    pending = [*dict.fromkeys((opener, thread))]
    try:
        while pending:
            process = pending.pop()
            if any(found in (number, None) for found in _file_numbers(process)):
                return False
            for task in threads_of(process):
                children = Path(f"{directory_of(process)}/task/{task}/children").read_bytes()
                pending += map(int, children.split())
    except OSError:
        return False
    return True


def mapped_files(process: int) -> set[int]:
    """The st_ino of each file on a FUSE mount of which a process has a writable shared mapping;
    empty if that is unknown (proc_pid_maps(5), proc_pid_mountinfo(5)).

    Call it in a thread: the read needs the lock of the address space, whose holder may be waiting
    for this mount.
    """
    try:
        maps = Path(f"{directory_of(process)}/maps").read_bytes()
        found = re.findall(rb"(?m)^\S+ .w.s \S+ (\w+):(\w+) (\d+)", maps)
        mounts = Path(f"{directory_of(process)}/mountinfo").read_bytes() if found else b""
    except OSError:
        return set()
    devices = re.findall(rb"(?m)^\d+ \d+ (\d+:\d+) .* - fuse", mounts)
    return {
        int(number)
        for major, minor, number in found
        if b"%d:%d" % (int(major, 16), int(minor, 16)) in devices
    }


# --- the scheduling state of a thread ------------------------------------------------------------

SCHEDULED_NS = 1_000_000


async def wait_scheduled(thread: int) -> None:
    """Wait while a thread lacks CPU time: until it blocks, or has run for SCHEDULED_NS. That does
    not prove that the thread has processed a reply."""
    began_ns = _run_ns(thread)
    while began_ns is not None:
        await trio.sleep(KERNEL_REPLY_POLL_US / 10**6)
        now_ns = _run_ns(thread)
        if now_ns is None or now_ns - began_ns >= SCHEDULED_NS:
            return


def _run_ns(thread: int) -> int | None:
    """The CPU time of a thread; None if it is neither running nor runnable."""
    if stat_fields(directory_of(thread))[:1] != [b"R"]:
        return None
    try:
        return int(Path(f"{directory_of(thread)}/schedstat").read_text().split()[0])
    except OSError:
        return None


# --- the system call in which the thread is blocked ----------------------------------------------

_NAMELESS_CALLS = {"x86_64": (78, 81, 190, 193, 199, 217), "aarch64": (7, 10, 16, 50, 61)}
"""getdents(2), getdents64(2), fsetxattr(2), fgetxattr(2), fremovexattr(2) and fchdir(2)."""
_TIMES_CALLS = {"x86_64": (261, 280), "aarch64": (88,)}
"""futimesat(2) and utimensat(2). Without a path they apply to an open file."""
_OPEN_CALLS = {"x86_64": {2: 2, 257: 3}, "aarch64": {56: 3}}
"""open(2) and openat(2), with the position of the flags argument, counted from 1. Without O_CREAT
they hold no directory."""
_STAT_CALLS = {"x86_64": {5: 0, 262: 4, 332: 3}, "aarch64": {80: 0, 79: 4, 291: 3}}
"""fstat(2), newfstatat(2) and statx(2), with the position of the flags argument (0: none)."""
_AT_EMPTY_PATH = 0x1000
_RENAME_CALLS = {"x86_64": (82, 264, 316), "aarch64": (38, 276)}
_HOLDING_CALLS = {
    "x86_64": (
        2,
        49,
        *range(82, 89),
        133,
        *range(257, 260),
        *range(263, 267),
        316,
        437,
        132,
        188,
        189,
        197,
        198,
        235,
        261,
        280,
        426,
        463,
        466,
    ),
    "aarch64": (*range(33, 39), 56, 200, 276, 437, 5, 6, 14, 15, 88, 426, 463, 466),
}
"""First the calls that can create or remove a name: open(2), rename(2), bind(2) and the like. Then
the calls that change the directory itself and hold it during the permission check: setxattr(2),
removexattr(2), utimensat(2) and the like; and io_uring_enter(2), which can do all of these."""


def makes_no_lookup(thread: int) -> bool:
    """Whether the thread is in a call such as getdents(2) or fsetxattr(2), which may hold a
    directory while it requests the attributes, but looks up no name."""
    machine = os.uname().machine
    fields = _syscall(thread)
    if not fields:
        return False
    if int(fields[0]) in _TIMES_CALLS.get(machine, ()):
        return int(fields[2], 16) == 0
    return int(fields[0]) in _NAMELESS_CALLS.get(machine, ())


def uses_descriptor(thread: int) -> bool:
    """Whether the thread is in fstat(2), or in a similar call on a descriptor without a path."""
    machine = os.uname().machine
    fields = _syscall(thread)
    if not fields:
        return False
    call = int(fields[0])
    flags = _STAT_CALLS.get(machine, {}).get(call)
    return flags is not None and (flags == 0 or bool(int(fields[flags], 16) & _AT_EMPTY_PATH))


def may_hold_directory(thread: int) -> bool:
    """Whether the thread may be in a call that holds a directory while requesting its
    attributes."""
    machine = os.uname().machine
    fields = _syscall(thread)
    calls = _HOLDING_CALLS.get(machine)
    if not fields or calls is None:
        return True
    call = int(fields[0])
    flags = _OPEN_CALLS.get(machine, {}).get(call)
    if flags is not None:
        return bool(int(fields[flags], 16) & os.O_CREAT)
    return call in calls


def is_renaming(thread: int) -> bool:
    """Whether the thread is blocked in rename(2), renameat(2) or renameat2(2)."""
    return syscall_of(thread) in _RENAME_CALLS.get(os.uname().machine, ())


_LINE_MAX_BYTES = 256
"""An upper bound on the size of /proc/PID/syscall, which has nine numbers (proc(5))."""


_FIRST_NAMESPACES = {"pid": 0xEFFF_FFFC, "user": 0xEFFF_FFFD}
"""PROC_PID_INIT_INO and PROC_USER_INIT_INO of <linux/proc_ns.h>."""
_CAP_SYS_PTRACE = 1 << 19
_YAMA_SCOPE = Path("/proc/sys/kernel/yama/ptrace_scope")


def can_inspect_all(namespaces: Iterable[str] = ("pid", "user")) -> bool:
    """Whether every thread of the machine has an id here, and its system call may be read
    (ptrace(2), "Ptrace access mode checking"). ``namespaces`` must be the initial ones."""
    own = Path("/proc/self")
    try:
        capabilities = int((own / "status").read_text().partition("\nCapEff:")[2].split()[0], 16)
        return (
            bool(capabilities & _CAP_SYS_PTRACE)
            and all(
                (own / "ns" / kind).stat().st_ino == _FIRST_NAMESPACES[kind] for kind in namespaces
            )
            and local_paths.exists(own / "syscall")
            and not (local_paths.exists(_YAMA_SCOPE) and _YAMA_SCOPE.read_text().strip() == "3")
            and os.uname().machine in _NAMELESS_CALLS
        )
    except OSError:
        return False


def syscall_of(thread: int) -> int | None:
    """The number of the system call in which the thread is blocked; None if unknown."""
    fields = _syscall(thread)
    return int(fields[0]) if fields else None


def _syscall(thread: int) -> list[str]:
    """The number of the thread's call, and its arguments in hexadecimal; empty if unknown."""
    try:
        descriptor = os.open(f"{directory_of(thread)}/syscall", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return []
    try:  # runs for every opendir(3), and ``Path.read_text`` costs three times as much
        fields = os.read(descriptor, _LINE_MAX_BYTES).decode().split()
    except OSError:
        return []
    finally:
        os.close(descriptor)
    return fields if len(fields) > 3 else []  # "running", or -1: in no call


# --- the kernel functions in which the thread is blocked -----------------------------------------

_WALKS_PATH = " link_path_walk"
_LISTS = " iterate_dir"
_WAITS_FOR_REPLY = " fuse_"
_OTHER_LOOKUPS = (" lookup_one", " lookup_noperm", " lookup_positive")
"""The lookup functions of nfsd and overlayfs, which look up a name after requesting the attributes
and may nevertheless hold the directory."""


def _stack(directory: str) -> str:
    """The kernel stack of a thread (proc_pid_stack(5)); empty without CAP_SYS_ADMIN, or if the
    kernel was built without CONFIG_STACKTRACE."""
    try:
        return Path(f"{directory}/stack").read_text()
    except OSError:
        return ""


@cache
def _stacks_show_walks() -> bool:
    """Whether the path walk is a function of its own in this kernel, under its usual name."""
    try:
        with open("/proc/kallsyms") as symbols:
            return any(_WALKS_PATH in line for line in symbols)
    except OSError:
        return False


class Callers:
    """What /proc shows of the threads that the kernel's caches depend on."""

    def __init__(self) -> None:
        self.shows_holders = can_inspect_all(["user"]) and bool(_stack("/proc/self"))
        """Whether ``may_hold`` normally has an answer for a thread with an id."""

    def is_idle(self, thread: int) -> bool:
        """Whether a thread has ended, is stopped or sleeps interruptibly. None of these happens
        between a reply, which wakes the thread, and the end of its processing: the waits for pages
        and for memory are uninterruptible."""
        stat = stat_fields(directory_of(thread))
        if stat:
            return stat[0] in b"STtZX"
        # With hidepid (proc(5)), a missing thread may exist, and process 1 is missing too.
        is_missing = not local_paths.exists(directory_of(thread), if_unknown=True)
        return is_missing and bool(stat_fields(directory_of(1)))

    def may_hold(self, thread: int) -> bool | None:
        """Inspect a thread that waits for the attributes of a directory. True: it may hold the
        directory, and will look up no more names. False: it does not hold it. None: unknown."""
        if not _syscall(thread):  # the stack of a running thread is not reliable
            return None
        stack = _stack(directory_of(thread))
        if _WALKS_PATH in stack:
            return False
        if _LISTS in stack or makes_no_lookup(thread):
            return True
        if _WAITS_FOR_REPLY not in stack or any(function in stack for function in _OTHER_LOOKUPS):
            return None
        return True if may_hold_directory(thread) and _stacks_show_walks() else None
