"""Runs the user's backup program on each part of a file backup, always at the same path."""

import fcntl
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import trio

from ...client.fuse.attach import detach
from ...client.fuse.mountinfo import mount_at
from ...client.mount.status_file import runtime_directory
from ...client.mount.unmount import unmount
from ...fs.limits import NAME_MAX_BYTES
from ...fs.process.quantities import format_size
from ..console import count, echo
from ..exits import Exit, Failure
from ..local_cluster.cluster_directory import os_failures
from . import manifest
from .manifest import Manifest, SavedVolume


def resolved(command: Sequence[str]) -> list[str]:
    """The command with the absolute path of its program, which runs in another directory."""
    if (program := shutil.which(command[0])) is None:
        raise Failure(Exit.MISSING_PREREQUISITE, f"there is no program {command[0]}: install it")
    return [os.path.abspath(program), *command[1:]]


def with_progress(verb: str, volumes: Sequence[SavedVolume]) -> Iterator[SavedVolume]:
    """Announce each volume before it is yielded."""
    left_bytes = sum(one.stored_bytes for one in volumes)
    for number, one in enumerate(volumes, 1):
        echo(
            f"[{number}/{len(volumes)}] {verb} volume {one.name}: {count(one.inodes, 'file')},"
            f" {format_size(one.stored_bytes)} of the remaining {format_size(left_bytes)}"
        )
        left_bytes -= one.stored_bytes
        yield one


class BackupProgram:
    """A command, and the private directory below which it runs."""

    def __init__(
        self, command: Sequence[str], mount: Callable[[str, list[str]], None], cluster: str
    ) -> None:
        """``mount`` mounts the cluster on a directory, with options of ``tidefs mount``."""
        self._command = resolved(command)
        self._mount = mount
        self._directory = runtime_directory().resolve() / f"backup-{cluster}"

    @contextmanager
    def directory_claimed(self) -> Iterator[None]:
        """Lock the directory: a command that has lost the cluster's lock may still use it."""
        with ExitStack() as stack:
            with os_failures(self._directory):
                self._directory.mkdir(mode=0o700, exist_ok=True)
                opened = os.open(self._directory, os.O_DIRECTORY)
            stack.callback(os.close, opened)
            try:
                fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                message = "another backup or restore is running on this machine: wait for its end"
                raise Failure(Exit.BUSY, message) from None
            self._clear()
            yield

    async def run_on_volume(self, run: str, volume: str, *mount_options: str) -> None:
        """Run the command in a mount of the volume, and wait until its writes are stored."""
        part = f"volume-{volume}"
        with self._directory_of(part) as point:
            # Not cancellable: the mount would appear after the clean-up.
            await trio.to_thread.run_sync(
                self._mount, str(point), [f"--volume={volume}", *mount_options]
            )
            await self._run(run, part, point)
            await trio.to_thread.run_sync(
                lambda: unmount(str(point), report=echo), abandon_on_cancel=True
            )

    async def run_on_manifest(self, part: str, saved: Manifest) -> None:
        """Run the command in a directory that has only the manifest."""
        with self._directory_of(part) as directory:
            manifest.write(directory / manifest.FILE_NAME, saved)
            await self._run(saved.run, part, directory)

    async def _run(self, run: str, part: str, directory: Path) -> None:
        words = [one.replace("{part}", part).replace("{run}", run) for one in self._command]
        environment = {**os.environ, "PWD": str(directory)}
        with os_failures(directory):
            done = await trio.run_process(
                words, stdin=None, cwd=directory, env=environment, check=False
            )
        if code := done.returncode:
            end = f"exited with code {code}" if code > 0 else f"was killed by signal {-code}"
            raise Failure(Exit.FAILURE, f"{words[0]} {end}")

    @contextmanager
    def _directory_of(self, part: str) -> Iterator[Path]:
        path = self._directory / part.encode()[:NAME_MAX_BYTES].decode(errors="ignore")
        with os_failures(path):
            path.mkdir(exist_ok=True)
        try:
            yield path
        finally:
            self._clear()

    def _clear(self) -> None:
        """Remove mounts and directories. Files that the program has written there are retained."""
        with os_failures(self._directory):
            for path in self._directory.iterdir():
                while mount_at(str(path)):
                    detach(str(path), lazy=True)
                with suppress(OSError):
                    (path / manifest.FILE_NAME).unlink(missing_ok=True)
                    path.rmdir()
