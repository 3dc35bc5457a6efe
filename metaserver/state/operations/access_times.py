"""NoteReadings: set the atime of files that were read."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.meta import NoteReadings
from ....fs.replicated_limits import READINGS_MAX
from ..effects import Context
from ..tables.catalog import Tables
from ..versions import NO_FUTURE_ATIMES
from .checks import TIME_END, check_time
from .registry import Perform, operation


@operation(NoteReadings)
def note_readings(tables: Tables, request: NoteReadings, payload: Buffer) -> Perform:
    """Update the atimes. Inodes that were deleted or have changed since the read are skipped."""
    if len(request.readings) > READINGS_MAX:
        raise TideError(
            Code.INVALID, f"{len(request.readings)} readings; {READINGS_MAX} are the most"
        )
    for reading in request.readings:
        check_time(reading.atime_ns)

    def perform(context: Context) -> Message:
        latest_ns = context.time_ns if tables.totals.version >= NO_FUTURE_ATIMES else TIME_END
        for reading in request.readings:
            inode = tables.inodes.get(reading.inode)
            if inode is not None and inode.change == reading.change:
                inode.atime_ns = max(min(inode.atime_ns, latest_ns), reading.atime_ns)
                tables.inodes.put(inode)
        return Done()

    return perform
