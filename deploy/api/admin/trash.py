"""Lists and restores the trash without a mount, by the search and restore of ``tidefs trash``."""

from collections.abc import Callable
from pathlib import Path

import trio

from ....fs.errors import Code
from ...admin import results
from ...admin.restores import trash_restore
from ...admin.restores.file_operations import is_directory
from ...admin.restores.trash import Found, listing, search
from ...exits import Exit, Failure
from .server_files import ServerFiles, in_thread


async def list_deleted(
    files: ServerFiles, path: str, *, trees: bool, newest: int | None, skip: int
) -> results.TrashListing:
    """List the deleted names at and below a path."""

    def run() -> results.TrashListing:
        found = search(Path(path), lambda names: None, files, trees=trees)
        return listing(files, found, newest, skip)

    return await in_thread(run)


async def restore(
    files: ServerFiles,
    path: str,
    target: str,
    selection: trash_restore.Selection,
    on_progress: Callable[[int], None] | None,
) -> results.TrashRestore:
    """Restore a deletion. The arguments are those of ``trash_restore.plan``."""

    def find(below: Path) -> Found:
        return search(below, lambda names: None, files)

    def report(names: int) -> None:
        if on_progress is not None:
            trio.from_thread.run_sync(on_progress, names)

    def run() -> results.TrashRestore:
        if target != path and not is_directory(files, parent := Path(target).parent):
            message = f"{parent} is not a directory: create it, or give another path as `to`"
            raise Failure(Exit.FAILURE, message, code=Code.NO_ENTRY)
        work = trash_restore.plan(files, find, Path(path), Path(target), selection)
        work.run(report)
        work.check_complete()
        return results.TrashRestore(target, work.restored, work.earlier)

    return await in_thread(run)
