"""Retains staging files beyond their sessions, so that uploads can resume. Held in memory only."""

from ...fs.limits import UPLOAD_RETENTION_MS, UPLOADS_RETAINED_MAX

NS_PER_MS = 1_000_000


class RetainedUploads:
    """The retained staging files of each machine, identified by its access number. Methods that
    change the table return the inodes that they release."""

    def __init__(self) -> None:
        self._machines: dict[int, int] = {}
        """The machine of each inode."""
        self._until_ns: dict[int, dict[int, int]] = {}
        """The expiry times by machine and inode, the earliest first."""

    def machine_of(self, inode: int) -> int | None:
        """The machine for which an inode is retained, or None."""
        return self._machines.get(inode)

    def retain(self, machine: int, inode: int, now_ns: int) -> list[int]:
        """Retain an inode from now on. If the machine has too many, its oldest is released."""
        self.discard(inode)
        self._machines[inode] = machine
        own = self._until_ns.setdefault(machine, {})
        own[inode] = now_ns + UPLOAD_RETENTION_MS * NS_PER_MS
        return self.discard(next(iter(own))) if len(own) > UPLOADS_RETAINED_MAX else []

    def discard(self, inode: int) -> list[int]:
        """Release an inode."""
        machine = self._machines.pop(inode, None)
        if machine is None:
            return []
        del self._until_ns[machine][inode]
        if not self._until_ns[machine]:
            del self._until_ns[machine]
        return [inode]

    def expire(self, now_ns: int) -> list[int]:
        """Release the inodes whose retention has expired."""
        expired: list[int] = []
        for own in list(self._until_ns.values()):
            while own and own[oldest := next(iter(own))] <= now_ns:
                expired += self.discard(oldest)
        return expired
