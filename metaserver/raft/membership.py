"""The members of the group: configurations in the log, and their majorities. Does no I/O.

A configuration is in force as soon as it is in the log, committed or not (Raft section 6).
"""

from collections.abc import Callable, Iterable, Sequence

from ...fs.messages.raft import Configuration


class Membership:
    """The current configuration, those that a rollback may restore, and values derived from
    them."""

    def __init__(
        self,
        server: int,
        configuration: Configuration,
        later: Sequence[tuple[int, Configuration]],
        *,
        index: int,
    ) -> None:
        """``configuration`` is committed and in force at ``index`` (0: it was never logged); the
        configurations in ``later`` follow it in the log."""
        self._server = server
        self._known: list[tuple[int, Configuration]] = [(index, configuration), *later]
        """Indexes increase strictly. The first item is committed; the others may be rolled back."""
        self._refresh()

    def _refresh(self) -> None:
        self.index, self.current = self._known[-1]
        now = self.current
        self.voter_sets = (now.voters, now.voters_before) if now.voters_before else (now.voters,)
        """A decision needs a majority of each set: of C_new and C_old during joint consensus."""
        self.voters = frozenset(now.voters) | frozenset(now.voters_before)
        self.is_voter = self._server in self.voters
        self.is_sole = self.voters == {self._server}
        """Whether this member is the only voter."""
        self.peers = tuple(
            server
            for server in dict.fromkeys((*now.voters, *now.voters_before, *now.learners))
            if server != self._server
        )

    @property
    def is_joint(self) -> bool:
        return bool(self.current.voters_before)

    @property
    def may_lead(self) -> bool:
        """Whether this member is a voter, or becomes one again if a record is rolled back.

        A member that its latest configuration excludes still stands for election until that
        configuration is committed: possibly no other log is long enough (thesis section 4.2.2).
        """
        return self.is_voter or any(
            self._server in known.voters or self._server in known.voters_before
            for _, known in self._known
        )

    @property
    def always_sole(self) -> bool:
        """Whether this member is the only voter in every configuration that may be committed."""
        return all(
            {self._server} == {*known.voters, *known.voters_before} for _, known in self._known
        )

    def is_removed(self, server: int) -> bool:
        """Whether a server was removed, and no truncation of the log can make it a member again."""
        return server in self._known[0][1].removed

    # --- changes of the log ----------------------------------------------------------------------

    def appended(self, index: int, configuration: Configuration) -> None:
        """Adopt the configuration that was appended at ``index``."""
        assert index > self.index, (index, self.index)
        self._known.append((index, configuration))
        self._refresh()

    def truncated_from(self, index: int) -> bool:
        """Roll back the configurations from ``index`` on. Return whether anything changed."""
        if self.index < index:
            return False
        while self._known[-1][0] >= index:
            self._known.pop()
            assert self._known, "a committed configuration is never rolled back"
        self._refresh()
        return True

    def committed(self, index: int) -> None:
        """Record that the log is applied up to ``index``, which makes its removals final."""
        while len(self._known) > 1 and self._known[1][0] <= index:
            del self._known[0]

    def restored(self, index: int, configuration: Configuration) -> None:
        """Adopt the configuration of a snapshot that has replaced the log."""
        self._known = [(index, configuration)]
        self._refresh()

    # --- majorities --------------------------------------------------------------------------

    def agreed(self, value_of: Callable[[int], int]) -> int:
        """The highest value that a majority (of each voter set) has reached."""
        return min([_majority_value(voters, value_of) for voters in self.voter_sets])

    def is_majority(self, servers: Iterable[int]) -> bool:
        """Whether ``servers`` hold a majority (of each voter set)."""
        chosen = frozenset(servers)
        return all(len(chosen.intersection(voters)) * 2 > len(voters) for voters in self.voter_sets)


def _majority_value(voters: Sequence[int], value_of: Callable[[int], int]) -> int:
    values = sorted(map(value_of, voters))
    return values[(len(values) - 1) // 2]
