"""Describes the metaservers for GetStatus: the state of each, and the group's health. Does no
I/O."""

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from ...fs.messages.health import NOTICE, WARNING, Alert
from ...fs.messages.raft import Configuration
from ..raft.contract import FollowerProgress
from ..replication.clocks import SKEW_MAX_NS, Clocks, ahead_or_behind, format_time_span
from ..replication.reconfiguration_plan import name_of

DOWN_AFTER_NS = 2 * 10**9
FAR_BEHIND_ENTRIES = 10_000
SET_CLOCK = "set it, for instance with timedatectl"
_SECOND_NS = 10**9
_BRING_BACK = (
    "if it does not run, start it; if its data is lost or an old copy, run `tidefs cluster replace`"
)
_CATCH_UP = "wait; if it does not catch up, check its disk and network"


class GroupView(NamedTuple):
    """What a leader knows of its group at one moment."""

    server: int  # the leader's id
    configuration: Configuration
    progress: Mapping[int, FollowerProgress]
    last_index: int  # of the leader's log
    led_since_ns: int
    now_ns: int
    clocks: Clocks
    in_maintenance: Collection[int] = ()

    def members(self) -> list[int]:
        """All members, including those that are being removed."""
        now = self.configuration
        return list(dict.fromkeys([*now.voters, *now.voters_before, *now.learners]))

    def is_down(self, server: int) -> bool:
        """Whether a member has been silent for too long. A new leader first gives each time to
        reply."""
        return server != self.server and self._silent_ns(server) > DOWN_AFTER_NS

    def has_answered(self, server: int) -> bool:
        """Whether a member has replied to this leader."""
        progress = self.progress.get(server)
        return server == self.server or (progress is not None and progress.heard_ns > 0)

    def _silent_ns(self, server: int) -> int:
        progress = self.progress.get(server)
        heard_ns = progress.heard_ns if progress is not None else 0
        return self.now_ns - max(heard_ns, self.led_since_ns)

    def state_of(self, server: int) -> str:
        """The state of a member, as shown in ServerStatus."""
        if server == self.server:
            return "leader"
        if self.is_down(server):
            return "down"
        return "spare" if server in self.configuration.learners else "follower"

    @property
    def clocks_disagree(self) -> bool:
        """Whether the clocks differ and no majority agrees on the time."""
        return self.clocks.reference_ns is None and self.clocks.spread_ns > SKEW_MAX_NS

    def alerts(self) -> Iterator[Alert]:
        """The findings about the group."""
        for server in self.members():
            if server != self.server:
                yield from self._alerts_of(server)
        voters = self.configuration.voters
        down = [server for server in voters if self.is_down(server)]
        up = len(voters) - len(down)
        if down and up - 1 < len(voters) // 2 + 1:
            is_planned = all(server in self.in_maintenance for server in down)
            yield Alert(
                "MAJORITY_AT_RISK",
                NOTICE if is_planned else WARNING,
                f"{up} of {len(voters)} metaservers are up: if one more goes down, no file can be"
                " read or changed",
                "" if is_planned else "start or replace the metaservers that are down",
            )
        yield from self._clock_alerts()

    def _clock_alerts(self) -> Iterator[Alert]:
        if self.clocks_disagree:
            yield Alert(
                "CLOCK_SKEW",
                WARNING,
                f"the clocks of the metaservers are {format_time_span(self.clocks.spread_ns)}"
                " apart, and no majority agrees",
                "set those that are wrong, for instance with timedatectl. Until then files get the"
                " time of the leader",
            )
            return
        for server in self.members():
            if not self.is_down(server) and (error_ns := self.clocks.error_ns(server)):
                skew = ahead_or_behind(error_ns)
                cause = f"the clock of {self._name(server)} is {skew} the others'"
                yield Alert("CLOCK_SKEW", WARNING, cause, SET_CLOCK)

    def _name(self, server: int) -> str:
        hosts = {member.server: member.host for member in self.configuration.places}
        return name_of(server, hosts.get(server, ""))

    def _alerts_of(self, server: int) -> Iterator[Alert]:
        name = self._name(server)
        is_planned = server in self.in_maintenance
        severity = NOTICE if is_planned else WARNING
        if self.is_down(server):
            seconds = self._silent_ns(server) // _SECOND_NS
            yield Alert(
                "METASERVER_DOWN",
                severity,
                f"{name} is down: it has been silent for {seconds} s",
                "" if is_planned else _BRING_BACK,
                (server,),
            )
            return
        if lag := self.lag_of(server):
            if server in self.configuration.learners:  # every new spare begins so
                severity = NOTICE
            yield Alert("METASERVER_BEHIND", severity, f"{name} {lag}", _CATCH_UP)

    def lag_of(self, server: int) -> str:
        """Describe how a member lags behind the leader; empty if it keeps up."""
        progress = self.progress.get(server)
        if progress is None:
            return ""
        if progress.needs_snapshot:
            return "has fallen behind the log, and is being sent a checkpoint"
        behind = self.last_index - progress.match_index
        is_far = progress.heard_ns and behind > FAR_BEHIND_ENTRIES
        return f"is {behind} entries behind the leader" if is_far else ""
