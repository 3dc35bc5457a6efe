"""Lists file locks with their holders and waiters, by the paths of their files."""

from ....fs.errors import TideError
from ....fs.limits import LOCK_END
from ....fs.messages.locks import ListLocks, Lock, LockKind
from ...terminal.exits import Exit, Failure
from .. import results
from ..leader.batching import RequestSender
from ..leader.paths import NO_SUCH_PATH, inode_at, paths_of

LOCKS_PER_REQUEST = 1_000

KIND_NAMES = {LockKind.RANGE: "fcntl", LockKind.WHOLE: "flock", LockKind.APPEND: "append"}


async def list_locks(leader: RequestSender, path: str | None) -> list[results.Lock]:
    """The locks on one file, or all locks."""
    try:
        inode = 0 if path is None else await inode_at(leader, path)
    except TideError as error:
        if error.code in NO_SUCH_PATH:
            remedy = "give the path from the root of the file system, without the mount point"
            raise Failure(Exit.FAILURE, f"{error}; {remedy}", code=error.code) from None
        raise
    found: list[Lock] = []
    after = 0
    end = False
    while not end:
        piece = await leader.call(ListLocks(inode, after, LOCKS_PER_REQUEST))
        found += piece.locks
        after = piece.locks[-1].inode if piece.locks else after
        end = piece.end or not piece.locks
    if path is not None:
        return lock_reports(found, {inode: ["/" + path.strip("/")]})
    return lock_reports(found, await paths_of(leader, {lock.inode for lock in found}))


def lock_reports(found: list[Lock], paths: dict[int, list[str]]) -> list[results.Lock]:
    """Describe locks, sorted by path. Deleted files are last."""
    waiting: dict[tuple[int, LockKind], int] = {}
    reports = []
    for lock in found:
        position = 0
        if not lock.token:
            position = waiting[lock.inode, lock.kind] = waiting.get((lock.inode, lock.kind), 0) + 1
        reports.append(_report(lock, paths.get(lock.inode, []), position))
    return sorted(reports, key=lambda lock: (not lock.paths, lock.paths, lock.inode))


def _report(lock: Lock, paths: list[str], position: int) -> results.Lock:
    return results.Lock(
        paths=tuple(paths),
        inode=lock.inode,
        kind=KIND_NAMES[lock.kind],
        mode="exclusive" if lock.exclusive else "shared",
        start=lock.start,
        end=None if lock.end >= LOCK_END else lock.end,
        state="held" if lock.token else "waiting",
        position=position,
        host=lock.host,
        pid=lock.pid,
        session=lock.session,
        owner=lock.owner,
        token=lock.token,
        silent=lock.is_silent,
        protected=lock.is_protected,
    )
