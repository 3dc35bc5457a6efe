"""Lists and restores the trash without a mount.

The search and the restore are those of ``tidefs trash``. They block, so they run in a thread, and
``ServerFiles`` sends each of their calls back to the event loop as requests.
"""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from ....client.api.errors import os_error
from ....client.servers.trash_fill import fill_directory
from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.limits import READDIR_ENTRIES_MAX
from ....fs.messages import meta
from ....fs.messages.base import Message, Request
from ....fs.messages.trash import Restore
from ....fs.messages.volumes import ListVolumes
from ...exits import Exit, Failure
from .. import results, trash_restore
from ..batching import RequestSender
from ..trash import Found, listing, search
from ..trash_files import Status, is_directory

R = TypeVar("R", bound=Message)
T = TypeVar("T")

_TOP = Path("/")


async def list_deleted(leader: RequestSender, top: int, path: str) -> results.TrashListing:
    """List the deleted names at and below a path, which begins at the directory ``top``."""
    files = ServerFiles(leader, top)
    return await _in_thread(lambda: listing(files, _search(files, Path(path))))


async def restore(
    session: RequestSender, top: int, path: str, target: str, within_s: float | None
) -> results.TrashRestore:
    """Restore a deletion. The arguments are those of ``trash_restore.plan``."""
    files = ServerFiles(session, top)

    def run() -> results.TrashRestore:
        if target != path and files.volume_of(Path(target)) != files.volume_of(Path(path)):
            raise _needs_mount(f"{target} is in another volume", Code.CROSS_DEVICE)
        work = trash_restore.plan(
            files, partial(_search, files), Path(path), Path(target), within_s
        )
        work.run(lambda names: None)
        work.check_complete()
        return results.TrashRestore(target, work.restored, work.earlier)

    return await _in_thread(run)


def _search(files: "ServerFiles", path: Path) -> Found:
    return search(path, lambda names: None, files)


async def _in_thread(work: Callable[[], T]) -> T:
    # With trio's shared limiter, many searches would starve the program's other threads.
    return await trio.to_thread.run_sync(work, limiter=trio.CapacityLimiter(1))


def _needs_mount(cause: str, code: Code) -> Failure:
    return Failure(Exit.FAILURE, f"{cause}: run `tidefs trash restore` on a mount", code=code)


class ServerFiles:
    """Implements ``TrashFiles`` with requests to the leader, for a thread of trio.

    Only errors about a file become OSErrors. The callers ignore some of those, and must not take a
    lost connection or a refused request for a missing file.
    """

    def __init__(self, leader: RequestSender, top: int) -> None:
        self._leader = leader
        self._directories = {_TOP: top}

    def prepare(self, directory: Path) -> Path:
        return _TOP

    def lstat(self, path: Path) -> Status:
        found = self._attributes(path)
        is_dir = found.kind is Kind.DIRECTORY
        return Status(is_dir, found.size, found.atime_ns, found.mtime_ns, found.ctime_ns)

    def listdir(self, directory: Path) -> list[str]:
        inode, names = self._directory(directory), list[str]()
        cookie, end = 0, False
        while not end:
            page = self._call(directory, meta.ReadDirectory(inode, cookie, READDIR_ENTRIES_MAX))
            names += [os.fsdecode(one.name) for one in page.entries]
            cookie, end = page.entries[-1].cookie if page.entries else cookie, page.end
        return names

    def getxattr(self, directory: Path, name: bytes) -> bytes:
        return self._call(directory, meta.GetXattr(self._directory(directory), name)).value

    def set_times(self, directory: Path, like: Status) -> None:
        inode = self._directory(directory)
        self._call(
            directory, meta.SetAttributes(inode, atime_ns=like.atime_ns, mtime_ns=like.mtime_ns)
        )

    def rmdir(self, directory: Path) -> None:
        self._call(directory, meta.RemoveDirectory(*self._entry(directory)))

    def copy_directory(self, source: Path, target: Path) -> None:
        old = self._attributes(source)
        made = self._call(target, meta.MakeDirectory(*self._entry(target), 0o700, old.uid, old.gid))
        new = made.attributes.inode
        for name in self._call(source, meta.ListXattrs(old.inode)).names:
            value = self._call(source, meta.GetXattr(old.inode, name)).value
            self._call(target, meta.SetXattr(new, name, value, 0))
        self._call(
            target,
            meta.SetAttributes(
                new, old.mode, gid=old.gid, atime_ns=old.atime_ns, mtime_ns=old.mtime_ns
            ),
        )

    def rename(self, source: Path, target: Path) -> None:
        entry = self._entry(source)
        request = Restore(*entry, *self._entry(target), int(meta.RenameFlags.NOREPLACE))
        restored = self._call(target, request)
        if restored.attributes.kind is Kind.DIRECTORY:
            call = self._leader.call
            trio.from_thread.run(fill_directory, *entry, restored.source, call, call)

    def copy_file(self, source: Path, target: Path, copies: dict[int, Path]) -> None:
        raise _needs_mount(f"{target} can only be restored as a copy", Code.CROSS_DEVICE)

    def create_real_trash(self, source: Path, target: Path) -> None:
        raise _needs_mount(f"the trash itself has the name {target}", Code.NOT_SUPPORTED)

    def volume_of(self, path: Path) -> int:
        """The root inode of the volume that has, or would have, a path."""
        roots = {one.root for one in self._call(path, ListVolumes()).volumes}
        above = [self._directory(one) for one in (path, *path.parents) if is_directory(self, one)]
        return next((inode for inode in above if inode in roots), above[-1])

    def _attributes(self, path: Path) -> Attributes:
        if path == _TOP:
            return self._call(path, meta.GetAttributes(self._directories[_TOP])).attributes
        return self._call(path, meta.Lookup(*self._entry(path))).attributes

    def _entry(self, path: Path) -> tuple[int, bytes]:
        return self._directory(path.parent), os.fsencode(path.name)

    def _directory(self, path: Path) -> int:
        if path not in self._directories:
            for one in (*reversed(path.parents), path):
                if one not in self._directories:
                    self._directories[one] = self._attributes(one).inode
        return self._directories[path]

    def _call(self, path: Path, request: Request[R]) -> R:
        try:
            return trio.from_thread.run(self._leader.call, request)
        except TideError as error:
            if error.code >= Code.BUSY:  # the POSIX errors precede it
                raise
            raise os_error(error, str(path)) from None
