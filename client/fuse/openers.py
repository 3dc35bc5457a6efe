"""The thread that opened each file, by which changes are attributed to locks (`fencing.py`)."""

from collections.abc import Iterable


class Openers:
    """The open files of one mode."""

    def __init__(self) -> None:
        self.by_handle: dict[int, tuple[int, int]] = {}
        """The inode and the thread."""
        self._by_thread: dict[int, dict[int, int]] = {}

    def opened(self, handle: int, inode: int, thread: int) -> None:
        self.by_handle[handle] = inode, thread
        self._by_thread.setdefault(thread, {})[handle] = inode

    def closed(self, handle: int) -> None:
        if handle in self.by_handle:
            _, thread = self.by_handle.pop(handle)
            del self._by_thread[thread][handle]
            if not self._by_thread[thread]:
                del self._by_thread[thread]

    def thread_of(self, handle: int) -> int:
        """0 if the thread is unknown."""
        return self.by_handle.get(handle, (0, 0))[1]

    def files_of(self, threads: Iterable[int]) -> dict[int, int]:
        """The inodes that these threads have opened, by handle."""
        files: dict[int, int] = {}
        for thread in threads:
            files.update(self._by_thread.get(thread, ()))
        return files
