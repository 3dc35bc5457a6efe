"""The faults that the cluster has suffered, and the errors that they justify."""

from dataclasses import dataclass

from tidefs.fs.errors import Code


class ViolationError(AssertionError):
    """The file system violated a guarantee."""


@dataclass
class Conditions:
    """The faults and settings of the run so far."""

    disk_was_full: bool = False
    power_was_lost: bool = False
    bits_rotted: bool = False
    session_was_lost: bool = False
    has_sessions: bool = False
    """Session semantics: only a writer of a file publishes the file on close."""
    works_without_servers: bool = False
    """Mounts can work offline, and may then lack data that only the servers have."""

    was_behind: bool = False
    """Such a mount died before it had recorded its latest changes on the servers."""

    def excuse(self, code: Code, *, data: bool) -> bool:
        """Whether an operation may fail with this error, without effect. ``data``: the operation
        accesses file data, any of which may then be missing."""
        if code in {Code.NO_SPACE, Code.OVER_QUOTA}:
            return self.disk_was_full
        if data and code in {Code.SESSION_EXPIRED, Code.STALE_HANDLE}:
            return self.session_was_lost
        return data and self.power_was_lost and code in {Code.DEVICE_ERROR, Code.BAD_CHECKSUM}

    def is_elsewhere(self, code: Code, *, data: bool) -> bool:
        """Whether an operation may fail without effect because the mount is offline. All names stay
        cached, but the cached data of a file may be outdated (``data``)."""
        may_miss = self.was_behind or (data and self.works_without_servers)
        return code is Code.NOT_CACHED and may_miss

    def unclear(self, code: Code) -> bool:
        """Whether this error leaves the outcome of an operation in doubt."""
        return code is Code.SESSION_EXPIRED and self.session_was_lost
