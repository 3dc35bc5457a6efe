"""Prepares the mounts of this machine for a suspend: ``pause`` before it, ``resume`` after it.

The kernel cannot freeze a process that waits for a FUSE reply (fs/fuse/dev.c,
``request_wait_answer``), and it freezes the client together with its callers. So the callers are
frozen first, by the freezer of control groups, which they do not notice. Each moves to a child of
its own group, where it still belongs to its unit. The mounts then send their buffered changes,
because their sessions will expire.
"""

import os
import re
import select
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import trio

from ..client.fuse import mountinfo
from ..client.fuse.attach import uses
from ..fs.process.local_mounts import sync_mounts
from .local_cluster.processes import elapsed_ms, now_ns
from .terminal.console import echo

GROUPS = Path("/sys/fs/cgroup")
PAUSED = "tidefs-paused"
FREEZE_TIMEOUT_MS = 20_000
"""As that of the kernel (/sys/power/pm_freeze_timeout)."""
PASSES = 5
"""A process that forks while it is moved can leave its child behind."""
_SERVES = re.compile(r"[\0/]tidefs(\.deploy)?\0(mount|up|metaserver|chunkserver)(\0|$)")


def pause() -> None:
    """Freeze the users' processes, and the services that use a mount. Then sync the mounts."""
    points = [mount.point for mount in mountinfo.mounts() if mount.is_tidefs]
    if not points:
        return
    users, services = (GROUPS.glob(f"{slice_name}.slice/**/") for slice_name in ("user", "system"))
    busy = (
        service
        for service in services
        if any(uses(pid, at) for pid in _others(service) for at in points)
    )
    groups = [group for group in (*users, *busy) if group.name != PAUSED and _others(group)]
    for group in groups:
        with suppress(FileNotFoundError):  # its unit has ended
            (group / PAUSED).mkdir(exist_ok=True)
            (group / PAUSED / "cgroup.freeze").write_text("1")
            _move(group, group / PAUSED)
    began_ns = now_ns()
    for group in groups:
        with suppress(OSError):
            _wait_frozen(group / PAUSED, began_ns)
    for pid in trio.run(sync_mounts):
        echo(f"the mount in process {pid} could not send all its changes")


def resume() -> None:
    """Undo ``pause``, even one that was interrupted."""
    for paused in list(GROUPS.glob(f"*.slice/**/{PAUSED}")):
        with suppress(OSError):
            (paused / "cgroup.freeze").write_text("0")
            _move(paused, paused.parent)
            paused.rmdir()


def _others(group: Path) -> list[int]:
    """The processes of a group, except for clients and servers."""
    found = []
    with suppress(OSError):
        for pid in map(int, (group / "cgroup.procs").read_text().split()):
            with suppress(psutil.NoSuchProcess):
                words = psutil.Process(pid).as_dict(["cmdline"], ad_value=[])["cmdline"]
                if not _SERVES.search("\0".join(words)):
                    found.append(pid)
    return found


def _move(source: Path, target: Path) -> None:
    for _ in range(PASSES):
        for pid in _others(source):
            with suppress(ProcessLookupError):
                (target / "cgroup.procs").write_text(str(pid))


def _wait_frozen(group: Path, began_ns: int) -> None:
    """A change of cgroup.events raises POLLPRI (cgroups(7))."""
    with (group / "cgroup.events").open("rb", 0) as events:
        poll = select.poll()
        poll.register(events, select.POLLPRI)
        while b"frozen 1" not in os.pread(events.fileno(), 100, 0):
            if not poll.poll(max(0, FREEZE_TIMEOUT_MS - elapsed_ms(began_ns))):
                echo(
                    f"a process of {group.parent.name} is still in a call, so the suspend may fail"
                )
                return


if __name__ == "__main__":
    {"pause": pause, "resume": resume}[sys.argv[1]]()
