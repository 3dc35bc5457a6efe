"""Decides about uncommitted data whose session has expired (`docs/design/outages.md`).

Such data is neither pushed nor committed until a flush has called ``prepare``. The
write-back log decides about deferred data (`client/modlog/rule.py`).
"""

from collections.abc import Awaitable, Callable

from ...fs.attributes import was_rewritten
from ...fs.errors import Code, TideError
from .backend import Backend
from .commit import Committer
from .file import File
from .push import Pusher


class Resender:
    """Prepares such data for all files of a mount."""

    def __init__(
        self,
        backend: Backend,
        pusher: Pusher,
        committer: Committer,
        acquire_write_lease: Callable[[File], Awaitable[None]],
    ) -> None:
        self._backend = backend
        self._pusher = pusher
        self._committer = committer
        self._acquire_write_lease = acquire_write_lease

    async def prepare(self, file: File) -> None:
        """Make the data ready to be sent again. The caller excludes pushes.

        Raises DEVICE_ERROR if the data could take effect twice, and SESSION_EXPIRED if the call
        must be repeated.
        """
        meta = self._backend.meta
        writes = file.writes
        session = meta.session
        expiries = writes.expiries
        await meta.renew(session)
        if writes.appended is not None:
            await writes.appended.lock.reacquire()
        elif writes.is_commit_in_doubt:
            await self._committer.reload(file)
        await self._acquire_write_lease(file)
        file.check_not_lost()
        if writes.expiries != expiries:
            raise TideError(Code.SESSION_EXPIRED, f"session {session}")
        if writes.base is not None and was_rewritten(writes.base, file.seen):
            file.unsaved.drop_promoted()
            if self._could_apply_twice(file, writes.base.size):
                raise TideError(
                    Code.DEVICE_ERROR,
                    f"inode {file.inode} has changed while the outcome of a write was unknown",
                )
        self._pusher.redo_all(file)
        _move_appended(file)
        writes.clear_expiries()

    def _could_apply_twice(self, file: File, size: int) -> bool:
        """Whether the data may have taken effect, and a second time would show. Data that a push
        overwrites is visible without a Commit, unless ``WriteOnce`` knows better."""
        writes = file.writes
        if writes.appended is not None:
            return writes.is_commit_in_doubt
        if self._backend.buffers:
            return False
        overwrites = writes.was_pushed and file.unsaved.overwrites(size)
        return writes.is_commit_in_doubt or (overwrites and writes.once is None)


def _move_appended(file: File) -> None:
    """Move appended data to the end of the file, which other clients may have moved."""
    writes = file.writes
    appended = writes.appended
    mtime_ns = writes.mtime_ns
    if appended is None or mtime_ns is None:
        return
    start, lock = appended
    if start == max(file.server_size, file.unsaved.pinned_ranges(0, start).end):
        return
    file.unsaved.drop_promoted()
    pieces = file.unsaved.changed_data(start)
    file.drop_changes(start)
    end = file.size
    for offset, data in pieces:
        file.write(end + offset - start, data, mtime_ns)
    writes.note_append(end, lock)
    lock.moved(start, end)
