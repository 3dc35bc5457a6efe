"""The steps of a snapshot restore, for the command and the library: compare, check, save the
current state in another snapshot, and copy."""

import errno
import os
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

from ....fs.errors import Code, TideError
from ....fs.snapshot_inodes import NAME
from ...console import on_one_line
from ...exits import Exit, Failure
from ..snapshots.requests import new_name
from .checks import RestoreChecks
from .snapshot_restore import Difference, SnapshotRestore, replaces

_REMEDIES = {
    errno.EDQUOT: "delete files or have the quota raised,",
    errno.ENOSPC: "free space",
    errno.EPERM: "become the owner of the files (root has no privileges on a machine with --user),",
}
_WHOLE = Path()


class SavedState(NamedTuple):
    """The snapshot that has the state before a restore."""

    directory: Path
    name: str

    @property
    def path(self) -> Path:
        return self.directory / os.fsdecode(NAME) / self.name


def name_for_state(taken: Collection[str]) -> str:
    """An unused name for a saved state: two restores may run in the same second."""
    wanted = f"before-restore-{new_name()}"
    name, number = wanted, 1
    while name in taken:
        number += 1
        name = f"{wanted}-{number}"
    return name


def checked_differences(
    work: SnapshotRestore, only: Path = _WHOLE, *, replace: bool = True
) -> list[Difference]:
    """The entries to restore. Failure if the restore cannot succeed, or needs ``replace``."""
    try:
        found = work.differences(only)
        if not replace and replaces(found):
            existing = work.target / next(one.path for one in found if one.now is not None)
            raise Failure(
                Exit.FAILURE,
                f"{on_one_line(str(existing))} exists, and differs from the snapshot. Nothing was"
                " changed: pass replace=True, or another path as `to`",
                code=Code.EXISTS,
            )
        if found:
            RestoreChecks(work).check(found)
    except (ConnectionError, TimeoutError):
        raise
    except OSError as error:
        cause = f"{error.filename or work.target}: {error.strerror}; nothing was changed"
        remedy = "as a user who can read the whole tree"
        in_python = f"repeat the call {remedy}" if error.errno == errno.EACCES else "check the path"
        raise Failure(
            Exit.FAILURE,
            f"{cause}: repeat the command {remedy}",
            in_python=f"{cause}: {in_python}",
        ) from None
    return found


def restore(
    work: SnapshotRestore,
    differences: list[Difference],
    saved: SavedState | None,
    finish: Callable[[], None] = lambda: None,
) -> None:
    """Restore the entries, and call ``finish``. Failure with the state of the tree otherwise."""
    try:
        work.restore(differences)
        finish()
    except TideError as error:
        raise _incomplete(f"{work.target}: {error}", error.errno, error.code, saved) from None
    except OSError as error:
        code = Code.DISCONNECTED if isinstance(error, ConnectionError) else None
        cause = f"{error.filename or work.target}: {error.strerror}"
        raise _incomplete(cause, error.errno or 0, code, saved) from None


def _incomplete(cause: str, number: int, code: Code | None, saved: SavedState | None) -> Failure:
    state, undo = "the restore is incomplete", ""
    if saved is not None:
        state += f", and the previous state is in {saved.path}"
        undo = f", or undo it with `tidefs snapshot restore {saved.directory} {saved.name}`"
    start = f"{cause}; {state}: {_REMEDIES.get(number, 'remove the cause')} and repeat the"
    return Failure(
        Exit.FAILURE,
        f"{start} command{undo}",
        code=code,
        in_python=f"{start} call with replace=True",
    )
