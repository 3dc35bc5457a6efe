"""``tidefs locks``: list file locks, their holders and their waiters."""

import json
from typing import NamedTuple

import click
import msgspec

from ...fs.errors import TideError
from ...fs.limits import LOCK_END
from ...fs.messages.locks import ListLocks, Lock, LockKind
from ..admin.leader_client import LeaderClient
from ..admin.paths import NO_SUCH_PATH, inode_at, paths_of
from ..admin.rpc_client import RpcClient, run_with_client
from ..admin.sources import HELP
from ..admin.target import Target
from ..console import table
from ..exits import Exit, Failure

LOCKS_PER_REQUEST = 1_000

KIND_NAMES = {LockKind.RANGE: "fcntl", LockKind.WHOLE: "flock", LockKind.APPEND: "append"}


class LockReport(msgspec.Struct):
    """One lock. ``paths``: the paths of its file; empty if the file was deleted.

    ``kind``: flock, fcntl, or append (the append lock for O_APPEND). ``end`` is exclusive; null:
    the lock extends to any future end of the file. ``pid`` is the process on ``host`` that
    requested the lock. ``token`` is the fencing token for writes (docs/reference/locks.md). It is 0
    while the request waits; ``position`` is then the position in the file's wait queue, counted
    from 1.
    """

    paths: list[str]
    inode: int
    kind: str
    mode: str
    start: int
    end: int | None
    state: str
    place: int
    host: str
    pid: int
    session: int
    owner: int
    token: int


class _Found(NamedTuple):
    locks: list[Lock]
    paths: dict[int, list[str]]


@click.command(
    help="List file locks, their holders and their waiters.\n\nWith PATH, only the locks on that"
    " file are listed. PATH begins at the root of the file system, not at the mount"
    f" point.\n\nSOURCE is {HELP}."
)
@click.argument("source", metavar="SOURCE")
@click.argument("path", metavar="[PATH]", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def locks(source: str, path: str | None, as_json: bool) -> None:
    """Print the locks. The exit code is 0 whether or not there are any."""
    target = Target(source)

    async def query(client: RpcClient) -> _Found:
        return await _find(LeaderClient(target.observer(client)), path)

    try:
        reports = lock_reports(*run_with_client(target.connection_settings, query))
    except TideError as error:
        if error.code in NO_SUCH_PATH:
            raise Failure(Exit.FAILURE, str(error)) from None
        raise
    if as_json:
        click.echo(json.dumps({"locks": msgspec.to_builtins(reports)}, indent=2))
    else:
        click.echo("\n".join(_lines(reports)))


async def _find(leader_client: LeaderClient, path: str | None) -> _Found:
    inode = 0 if path is None else await inode_at(leader_client, path)
    found: list[Lock] = []
    after, end = 0, False
    while not end:
        piece = await leader_client.call(ListLocks(inode, after, LOCKS_PER_REQUEST))
        found += piece.locks
        after = piece.locks[-1].inode if piece.locks else after
        end = piece.end or not piece.locks
    if path is not None:
        return _Found(found, {inode: ["/" + path.strip("/")]})
    return _Found(found, await paths_of(leader_client, {lock.inode for lock in found}))


def lock_reports(found: list[Lock], paths: dict[int, list[str]]) -> list[LockReport]:
    """The reports for output, sorted by path. Deleted files are last."""
    waiting: dict[tuple[int, LockKind], int] = {}
    reports = []
    for lock in found:
        position = 0
        if not lock.token:
            position = waiting[lock.inode, lock.kind] = waiting.get((lock.inode, lock.kind), 0) + 1
        reports.append(_report(lock, paths.get(lock.inode, []), position))
    return sorted(reports, key=lambda one: (not one.paths, one.paths, one.inode))


def _report(lock: Lock, paths: list[str], position: int) -> LockReport:
    return LockReport(
        paths=paths,
        inode=lock.inode,
        kind=KIND_NAMES[lock.kind],
        mode="exclusive" if lock.exclusive else "shared",
        start=lock.start,
        end=None if lock.end >= LOCK_END else lock.end,
        state="held" if lock.token else "waiting",
        place=position,
        host=lock.host,
        pid=lock.pid,
        session=lock.session,
        owner=lock.owner,
        token=lock.token,
    )


def _lines(reports: list[LockReport]) -> list[str]:
    """Format the reports as a table."""
    if not reports:
        return ["no locks"]
    heading = ["FILE", "LOCK", "MODE", "BYTES", "STATE", "TOKEN", "HOST", "PID", "SESSION"]
    return table([heading, *(_row(one) for one in reports)])


def _row(one: LockReport) -> list[str]:
    return [
        " = ".join(one.paths) or f"inode {one.inode}",
        one.kind,
        one.mode,
        _bytes(one),
        f"waiting, position {one.place}" if one.place else one.state,
        str(one.token) if one.token else "-",
        one.host,
        str(one.pid),
        str(one.session),
    ]


def _bytes(one: LockReport) -> str:
    """Format the byte range of a lock, with an inclusive end."""
    if one.end is None:
        return "all" if one.start == 0 else f"{one.start}-"
    return f"{one.start}-{one.end - 1}"
