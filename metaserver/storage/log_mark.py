"""Records which segment is the log's last, so that the loss of that file cannot pass for a shorter
log.

The record is the name of an empty file beside the log's directory. So it has no content that could
be damaged, and a change needs no free space. Invariant, also on stable storage: the log has a
segment that begins at the marked index or later.
"""

from ...fs.ports.disk import Disk

PREFIX = "last-segment-"


class LogMark:
    """The mark of one data directory."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        found = (name.removeprefix(PREFIX) for name in disk.names("") if name.startswith(PREFIX))
        self.index = max((int(index) for index in found if index.isdecimal()), default=0)
        """The first index of the marked segment; 0: there is no mark."""

    async def move_to(self, index: int) -> None:
        """Mark the segment that begins at ``index``, durably. 0: remove the mark."""
        if index == self.index:
            return
        if not self.index or not self._disk.exists(_name(self.index)):
            if index:
                self._disk.open(_name(index), create=True).close()
        elif index:
            self._disk.rename(_name(self.index), _name(index))
        else:
            self._disk.remove(_name(self.index))
        self.index = index
        await self._disk.sync_directory("")


def _name(index: int) -> str:
    return f"{PREFIX}{index:020d}"
