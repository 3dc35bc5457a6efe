"""Shared campaign helpers: a cluster of real processes, mounts, kills by pid, comparisons.

A campaign acts as a user: through the `tidefs` command, on a real mount, with real programs. It
needs root, /dev/fuse, and the programs that it runs.
"""

import contextlib
import hashlib
import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tidefs.client.fuse.mountinfo import mount_at
from tidefs.client.mount.status_file import began, status_of
from tidefs.deploy.local_cluster.mount_refs import live_refs
from tidefs.deploy.local_cluster.processes import command_line as tidefs_command

TIDEFS = tidefs_command()


class CampaignError(Exception):
    """A guarantee was violated."""


def say(text: str) -> None:
    """Print a progress line with a timestamp."""
    sys.stdout.write(f"{time.strftime('%H:%M:%S')} {text}\n")
    sys.stdout.flush()


def run(
    *command: str | Path,
    cwd: Path | None = None,
    env: dict[str, str] | None = None,
    quiet: bool = True,
    timeout_s: float = 900,
) -> str:
    """Run a program and return its output. Raises CampaignError with the output on failure."""
    done = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env=env,
        stdout=subprocess.PIPE if quiet else None,
        stderr=subprocess.STDOUT if quiet else None,
        text=True,
        errors="replace",
        timeout=timeout_s,
        check=False,
    )
    if done.returncode != 0:
        raise CampaignError(f"{command} -> {done.returncode}:\n{(done.stdout or '')[-3000:]}")
    return done.stdout or ""


def tidefs(*arguments: str | Path) -> str:
    """Run the `tidefs` command."""
    return run(*TIDEFS, *arguments)


def stress(mode: str, *arguments: str) -> None:
    """Run `tidefs stress` on a temporary cluster, and show its output. ``mode`` may be empty."""
    run(*TIDEFS, "stress", *arguments, *["--mode", mode] * bool(mode), quiet=False, timeout_s=3600)


class Stage:
    """A cluster below ``directory``, and its mounts."""

    mode = ""
    """The consistency mode of mounts that specify none; empty selects the default."""

    def __init__(self, directory: Path, chunkservers: int, replicas: int, metaservers: int) -> None:
        self.directory = directory
        self.cluster = directory / "cluster"
        self.chunkservers = chunkservers
        self.replicas = replicas
        self.metaservers = metaservers
        self.mounts: list[Path] = []

    def up(self) -> None:
        """Start whatever is not running."""
        arguments: list[str | Path] = ["up", self.cluster]
        if not self.cluster.exists():
            arguments += ["--metaservers", str(self.metaservers)]
            arguments += ["--chunkservers", str(self.chunkservers)]
            arguments += ["--replicas", str(self.replicas)]
        tidefs(*arguments)

    def down(self) -> None:
        """Stop all servers."""
        tidefs("down", self.cluster)

    def mount(self, name: str = "mnt", *options: str) -> Path:
        """Mount the cluster, by default in the mode of this run; return the mount point."""
        if self.mode and "--mode" not in options:
            options = ("--mode", self.mode, *options)
        point = self.directory / name
        with contextlib.suppress(FileExistsError):
            point.mkdir()
        tidefs("mount", self.cluster, point, *options)
        if point not in self.mounts:
            self.mounts.append(point)
        return point

    def umount(self, point: Path) -> None:
        """Unmount."""
        tidefs("umount", point)
        self.mounts.remove(point)

    def status(self) -> dict[str, object]:
        """`tidefs status --json`. The exit code, which reports health, is ignored."""
        done = subprocess.run(
            [*TIDEFS, "status", str(self.cluster), "--json"],
            stdout=subprocess.PIPE,
            text=True,
            timeout=60,
            check=False,
        )
        found: dict[str, object] = json.loads(done.stdout)
        return found

    def check_status(self) -> None:
        """Raise CampaignError if `tidefs status` reports a problem."""
        if problems := self.status()["problems"]:
            raise CampaignError(f"status reports: {problems}")

    def pids(self, role: str) -> list[int]:
        """The process ids of the running servers of a role."""
        servers = self.status()["servers"]
        assert isinstance(servers, list)
        return [server["pid"] for server in servers if server["role"] == role and server["pid"]]

    def members(self) -> list[dict[str, object]]:
        """`tidefs cluster status --json`: one dictionary for each metaserver."""
        done = subprocess.run(
            [*TIDEFS, "cluster", "status", str(self.cluster), "--json"],
            stdout=subprocess.PIPE,
            text=True,
            timeout=60,
            check=False,
        )
        found: list[dict[str, object]] = json.loads(done.stdout)["members"]
        return found

    def leader(self) -> dict[str, object]:
        """The member that leads in the highest term; waits until there is one."""
        found: list[dict[str, object]] = []

        def led() -> bool:
            found[:] = [member for member in self.members() if member["role"] == "leader"]
            return bool(found)

        wait_until(led, "a metaserver leads")
        return max(found, key=lambda member: int(str(member["term"])))

    def client_pids(self) -> list[int]:
        """The process ids of the clients that serve mounts of this cluster."""
        return [ref.pid for ref in live_refs(self.cluster)]

    def client_pid(self, point: Path) -> int:
        """The process id of the client that serves one mount point."""
        mount = mount_at(str(point.parent.resolve() / point.name))
        status = None if mount is None else status_of(mount)
        if status is None:
            raise CampaignError(f"no process serves {point}")
        return status.pid

    def kill(self, *pids: int) -> None:
        """kill -9 the processes, and wait until they have exited."""
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):  # exited with an earlier process
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(alive(pid) for pid in pids), "the killed processes are gone")

    def close(self) -> None:
        """Unmount everything and stop the servers, by force if necessary."""
        for point in list(self.mounts):
            subprocess.run([*TIDEFS, "umount", str(point)], capture_output=True, check=False)
            if os.path.ismount(point):
                subprocess.run(["umount", "-l", str(point)], capture_output=True, check=False)
        down = [*TIDEFS, "down", "--force", str(self.cluster)]
        subprocess.run(down, capture_output=True, check=False)


def alive(pid: int) -> bool:
    """Whether a process runs (a zombie does not)."""
    return began(pid) is not None


def wait_until(condition: "object", what: str, timeout_s: float = 60) -> None:
    """Poll a condition until it holds."""
    assert callable(condition)
    end = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > end:
            raise CampaignError(f"timed out after {timeout_s} s waiting until: {what}")
        os.sched_yield()
        _pause()


def _pause() -> None:
    with contextlib.suppress(subprocess.TimeoutExpired):
        subprocess.run(["sleep", "0.05"], timeout=5, check=False)


@contextlib.contextmanager
def stage(
    chunkservers: int, replicas: int, *, metaservers: int = 1, keep: bool = False
) -> Iterator[Stage]:
    """Run a cluster in a temporary directory, which is removed on exit unless ``keep`` is set."""
    directory = Path(tempfile.mkdtemp(prefix="tidefs-campaign."))
    made = Stage(directory, chunkservers, replicas, metaservers)
    try:
        made.up()
        yield made
    finally:
        made.close()
        if not keep:
            shutil.rmtree(directory, ignore_errors=True)


def unpack(tarball: Path, into: Path) -> Path:
    """Unpack with `tar -x` (as root: with owners, modes and times); return the top directory."""
    run("tar", "-xf", tarball, "-C", into)
    return into / top_of(tarball)


def top_of(tarball: Path) -> str:
    """The top-level directory of a source distribution."""
    with tarfile.open(tarball) as archive:
        return archive.getnames()[0].split("/")[0]


def local_copy(tarball: Path) -> Path:
    """Unpack the archive on the local disk."""
    return unpack(tarball, Path(tempfile.mkdtemp(prefix="tidefs-local.")))


def manifest(top: Path, leave_out: frozenset[str] = frozenset()) -> dict[str, tuple[object, ...]]:
    """Each path below ``top`` with kind, mode, owner, time, link count, and content or target."""
    found: dict[str, tuple[object, ...]] = {}
    for directory, directories, files in os.walk(top):
        directories[:] = sorted(name for name in directories if name not in leave_out)
        for name in sorted(directories + files):
            path = os.path.join(directory, name)
            seen = os.lstat(path)
            content: object = None
            if stat.S_ISREG(seen.st_mode):
                with open(path, "rb") as handle:
                    content = hashlib.file_digest(handle, "sha256").hexdigest()
            elif stat.S_ISLNK(seen.st_mode):
                content = os.readlink(path)
            links = seen.st_nlink if not stat.S_ISDIR(seen.st_mode) else None
            when = seen.st_mtime_ns
            found[os.path.relpath(path, top)] = (
                stat.S_IFMT(seen.st_mode),
                stat.S_IMODE(seen.st_mode),
                seen.st_uid,
                seen.st_gid,
                when,
                links,
                content,
            )
    return found


def compare(here: Path, there: Path) -> int:
    """Compare two trees; return the entry count, or raise CampaignError with the differences."""
    left, right = manifest(here), manifest(there)
    if left == right:
        return len(left)
    wrong = [
        f"{path}: {left.get(path)} / {right.get(path)}"
        for path in sorted(left.keys() | right.keys())
        if left.get(path) != right.get(path)
    ]
    raise CampaignError(f"{len(wrong)} entries differ, such as\n" + "\n".join(wrong[:10]))
