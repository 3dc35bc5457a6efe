"""Operations for backup and recovery: NoteBackup and EndHold."""

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ..effects import Context
from ..entries import EndHold, NoteBackup
from ..tables.catalog import Tables
from ..versions import RECOVERY
from .registry import Perform, operation


@operation(NoteBackup)
def note_backup(tables: Tables, request: NoteBackup, payload: Buffer) -> Perform:
    """Apply ``NoteBackup``."""
    _check_version(tables)

    def perform(context: Context) -> Message:
        tables.recoveries.put_last_backup(context.wall_ns)
        return Done()

    return perform


@operation(EndHold)
def end_hold(tables: Tables, request: EndHold, payload: Buffer) -> Perform:
    """Apply ``EndHold``."""
    _check_version(tables)

    def perform(context: Context) -> Message:
        if (last := tables.recoveries.last) is not None:
            tables.recoveries.put(replace(last, is_held=False))
        return Done()

    return perform


def _check_version(tables: Tables) -> None:
    if tables.totals.version < RECOVERY:
        raise TideError(
            Code.NOT_SUPPORTED, "not all metaservers run release 0.3 or later: upgrade them first"
        )
