"""Mounts one cluster temporarily, several times in one mode.

On exit, the test files are removed and the mounts are always unmounted.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from ...client.fuse.mountinfo import mount_at
from ...client.mount.unmount import unmount
from ...fs.errors import TideError
from ...fs.ports.randomness import RealRandomness
from ..admin.own_commands import command, failure_of
from ..exits import Exit, Failure
from ..interruption import interruption
from ..local_cluster.cluster_directory import Echo
from .lanes import Lane
from .runner import Mounts
from .steps import NAMES

DIRECTORY_PREFIX = "tidefs-semantics-"
"""The name prefix of the test directory in the root of the file system."""

CACHE = "cache"
"""The directory for cached files, beside the mount points."""

REMOVAL_MAX_S = 30

_randomness = RealRandomness()


@contextmanager
def mounted(source: str, mode: str, count: int, echo: Echo) -> Iterator[Mounts]:
    """Yield ``count`` mounts of SOURCE, with a new directory in the root of the file system.

    Failure if mounting or creating the directory fails.
    """
    top: Path | None = None
    points: list[Path] = []
    clean = False
    try:
        with interruption.held():  # or the directory would exist without being recorded
            top = Path(tempfile.mkdtemp(prefix=f"{DIRECTORY_PREFIX}{mode}-"))
        interruption.check()
        for name in NAMES[:count]:
            point = top / name
            points.append(point)
            point.mkdir()
            _mount(source, mode, point, top / CACHE)
        with _directory(points[0], echo) as directory:
            yield Mounts(points, directory)
        clean = True
    finally:
        _unmount_all(points, echo, wait=clean)
        if top is not None:
            shutil.rmtree(top / CACHE, ignore_errors=True)
            with suppress(OSError):
                top.rmdir()


def _mount(source: str, mode: str, point: Path, cache: Path) -> None:
    """Run ``tidefs mount`` in its own process session, so that an interruption leaves no partial
    mount."""
    line = command("mount", source, str(point), "--mode", mode, f"-ocache_dir={cache}")
    process: subprocess.Popen[str] | None = None
    try:
        with interruption.held():  # or an untracked process could mount later
            process = subprocess.Popen(
                line,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )
        interruption.check()
        _, stderr = process.communicate()
    except KeyboardInterrupt:
        if process is not None:
            process.send_signal(signal.SIGINT)  # it stops the client that it started
            process.wait()
        raise
    if process.returncode != 0:
        raise failure_of(process.returncode, stderr, f"{source} cannot be mounted")


@contextmanager
def _directory(point: Path, echo: Echo) -> Iterator[str]:
    """The name of a new directory in the root, which is removed at the end."""
    name = f"{DIRECTORY_PREFIX}{_randomness.bytes(4).hex()}"
    try:
        (point / name).mkdir(mode=0o700)
    except OSError as error:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"cannot create a directory in the root of the file system ({error.strerror}): run the"
            " command as a user who may write there",
        ) from None
    try:
        yield name
    finally:
        _remove(point / name, echo)


def _remove(directory: Path, echo: Echo) -> None:
    """Remove the directory in a separate thread: during an outage, the call blocks and ignores
    Ctrl-C. Each entry has its own timeout, because many rounds leave many files."""
    lane = Lane("removal")
    removed = False
    with suppress(TimeoutError, OSError):
        for path in lane.start(lambda: [*directory.iterdir(), directory]).result(REMOVAL_MAX_S):
            lane.start(partial(shutil.rmtree, path, ignore_errors=True)).result(REMOVAL_MAX_S)
        removed = lane.start(lambda: not os.path.lexists(directory)).result(REMOVAL_MAX_S)
    lane.close()
    if not removed:
        echo(
            f"{directory.name} in the root of the file system could not be removed: remove it"
            " yourself"
        )


def _unmount_all(points: list[Path], echo: Echo, *, wait: bool) -> None:
    """Unmount all mounts. ``wait``: wait for unwritten data, unless the user interrupts."""
    interrupted = False
    for point in points:
        try:
            _unmount(str(point), echo, wait=wait and not interrupted)
        except KeyboardInterrupt:
            interrupted = True
            _unmount(str(point), echo, wait=False)
        with suppress(OSError):
            point.rmdir()
    if interrupted:
        raise KeyboardInterrupt


def _unmount(point: str, echo: Echo, *, wait: bool) -> None:
    if mount_at(point) is None:
        return
    try:
        unmount(point, lazy=not wait)
    except TideError as error:
        echo(error.detail)
        if wait and mount_at(point) is not None:
            _unmount(point, echo, wait=False)
