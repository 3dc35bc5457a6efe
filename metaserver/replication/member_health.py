"""Follows the members over time: which have caught up, which are steady, and which are dead."""

from collections.abc import Collection

from ...fs.ports.clock import Clock, elapsed_ns
from ..raft.contract import Core
from ..steering.observation import Health
from .leadership_transfer import ACTIVE_WITHIN_MS, is_active

NEAR_ENTRIES = 100
"""How many entries a current member may lack. However short the log is, it must also have all that
were committed when this leader found it: a member without them is no protection."""


class MemberHealth:
    """The health of the members under one leader. A new leader begins all times again."""

    def __init__(self, core: Core, clock: Clock, steady_ms: int, dead_ms: int) -> None:
        """``dead_ms``: 0 if no member is ever dead."""
        self._core = core
        self._clock = clock
        self._steady_ns = steady_ms * 10**6
        self._dead_ns = dead_ms * 10**6
        self._began_ns = elapsed_ns(clock)
        self._needed_index: dict[int, int] = {}
        self._current_since_ns: dict[int, int] = {}
        self._excused_ns: dict[int, int] = {}
        """When each member was found, or was last in maintenance."""

    def has_heard_all(self) -> bool:
        """Whether every member has had time to answer this leader."""
        has_waited = elapsed_ns(self._clock) - self._began_ns > ACTIVE_WITHIN_MS * 10**6
        return has_waited or all(found.heard_ns for found in self._core.progress().values())

    def update(self, in_maintenance: Collection[int]) -> dict[int, Health]:
        """The health of each member now."""
        now_ns = elapsed_ns(self._clock)
        found = {}
        for member in self._core.configuration.places:
            server = member.server
            self._needed_index.setdefault(server, self._core.commit_index)
            if server in in_maintenance or server not in self._excused_ns:
                self._excused_ns[server] = now_ns
            health = self._present(server, now_ns)
            if health < Health.CURRENT or server in in_maintenance:
                self._current_since_ns.pop(server, None)
            elif now_ns - self._current_since_ns.setdefault(server, now_ns) >= self._steady_ns:
                health = Health.STEADY
            found[server] = health
        return found

    def _present(self, server: int, now_ns: int) -> Health:
        core = self._core
        progress = core.progress().get(server)
        if progress is None:
            return Health.CURRENT if server == core.leader else Health.DOWN
        if not is_active(progress, self._clock):
            silent_ns = now_ns - max(progress.heard_ns, self._excused_ns[server])
            return Health.DEAD if 0 < self._dead_ns <= silent_ns else Health.DOWN
        needed_index = max(self._needed_index[server], core.next_index - 1 - NEAR_ENTRIES)
        is_behind = progress.needs_snapshot or progress.match_index < needed_index
        return Health.BEHIND if is_behind else Health.CURRENT
