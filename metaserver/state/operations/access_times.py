"""NoteReadings: set the atime of files that were read."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.meta import NoteReadings
from ....fs.replicated_limits import ATIME_UPDATES_MAX
from ..effects import Context
from ..tables.catalog import Tables
from ..versions import NO_FUTURE_ATIMES
from .checks import TIME_END, check_time
from .registry import Perform, operation


@operation(NoteReadings)
def update_atimes(tables: Tables, request: NoteReadings, payload: Buffer) -> Perform:
    """Update the atimes. Inodes that were deleted or have changed since the read are skipped."""
    if len(request.readings) > ATIME_UPDATES_MAX:
        raise TideError(
            Code.INVALID, f"{len(request.readings)} readings; {ATIME_UPDATES_MAX} are the most"
        )
    for update in request.readings:
        check_time(update.atime_ns)

    def perform(context: Context) -> Message:
        latest_ns = context.time_ns if tables.totals.version >= NO_FUTURE_ATIMES else TIME_END
        for update in request.readings:
            inode = tables.inodes.get(update.inode)
            if inode is not None and inode.change == update.change:
                inode.atime_ns = max(min(inode.atime_ns, latest_ns), update.atime_ns)
                tables.inodes.put(inode)
        return Done()

    return perform
