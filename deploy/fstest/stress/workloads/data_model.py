"""The expected contents of one file of the workload ``data``."""

import threading
from collections import deque

from ...testbed.time_source import now_s
from ..checkers.exposure import Change
from ..fault_log import FaultLog
from ..model import Mount, Step
from .allowances import may_lose

STEPS_SHOWN = 12


class FileModel:
    """A file's versions since it was last durable. A worker holds ``lock`` while it uses the file.

    ``base``: the offset at which the versions begin; the file is a hole before it. ``writer``: the
    mount that has changed the file last. ``holder``: the mount that has the file open, in modes
    that let only one mount use it. ``in_doubt``: a fault may have lost changes, so a read can mix
    the versions until the file is rewritten. ``informed``: the mounts with a stat or open
    since the last change by another mount.
    """

    def __init__(self, name: str, home: str, base: int = 0) -> None:
        self.name = name
        self.base = base
        self.writer = home
        self.holder = ""
        self.in_doubt = False
        self.informed: set[str] = set()
        self.lock = threading.Lock()
        self.steps: deque[Step] = deque(maxlen=STEPS_SHOWN)
        self.versions = [b""]
        self._synced = 0
        self._at_risk_since_s: dict[str, float] = {}

    @property
    def contents(self) -> bytes:
        """The contents if nothing was lost."""
        return self.versions[-1]

    @property
    def unsynced_changes(self) -> int:
        """The number of versions after the last synced one."""
        return len(self.versions) - 1 - self._synced

    def change(self, mount: str, contents: bytes) -> None:
        """Record a change before the call that makes it."""
        self.versions.append(contents)
        self.writer = mount
        self.informed &= {mount}
        self._at_risk_since_s.setdefault(mount, now_s())

    def at_risk(self, mounts: list[Mount]) -> list[Change]:
        """The oldest unsynced change of each mount that has one."""
        since_s = self._at_risk_since_s
        return [Change(one, since_s[one.name]) for one in mounts if one.name in since_s]

    def retract(self) -> None:
        """Forget the last change, which the file system does not support."""
        self.versions.pop()

    def note_faults(self, log: FaultLog) -> None:
        """Put the file in doubt if a fault can have lost one of its changes."""
        self.in_doubt |= any(may_lose(log, *risk) for risk in self._at_risk_since_s.items())

    def note_sync(self, mount: str, *, is_local: bool) -> None:
        """Record an fsync, which covers the changes of one mount. ``is_local``: the data is on the
        client's disk, and other mounts may not see it yet."""
        if self.in_doubt:
            return
        if is_local:
            self._synced = len(self.versions) - 1
            return
        self._at_risk_since_s.pop(mount, None)
        if not self._at_risk_since_s:
            self.versions, self._synced = [self.contents], 0

    def note_rewrite(self, mount: str, began_s: float, *, is_local: bool) -> None:
        """Record that the last change has overwritten every version, and was synced."""
        self.in_doubt = False
        self._at_risk_since_s = {mount: began_s}
        self.note_sync(mount, is_local=is_local)

    def note_publication(self) -> None:
        """Record that another mount has read the contents."""
        self.versions, self._synced = self.versions[self._synced :], 0
        if not self.unsynced_changes:
            self._at_risk_since_s.clear()

    def allowed(self, *, sees_synced: bool) -> list[bytes]:
        """The versions that a read may mix. ``sees_synced``: the reader is certain to see data that
        was synced to the writer's disk only."""
        if not self.in_doubt:
            return [self.contents]
        return self.versions[self._synced if sees_synced else 0 :]
