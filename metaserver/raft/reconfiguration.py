"""Membership changes by joint consensus (Raft section 6; thesis section 4.3). Does no I/O.

The leader moves from C_old through C_old,new to C_new. Each configuration is a record in the log.
"""

from collections.abc import Iterable, Sequence

from ...fs.codec import pack
from ...fs.errors import Code, TideError
from ...fs.limits import MEMBERS_MAX
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import Configuration
from .contract import Kind, Record, Timing
from .heartbeats import Heartbeats
from .log import RaftLog
from .membership import Membership
from .replication import Follower


class ConfigurationChanges:
    """Appends configurations, and keeps the leader's followers in line with them."""

    def __init__(
        self,
        term: int,
        log: RaftLog,
        membership: Membership,
        followers: dict[int, Follower],
        heartbeats: Heartbeats,
        timing: Timing,
    ) -> None:
        self._term = term
        self._log = log
        self._membership = membership
        self._followers = followers
        self._heartbeats = heartbeats
        self._timing = timing
        self._settled_index = 0
        """The index of the last configuration that is committed and fully processed."""
        self._removed_until_ns: dict[int, int] = {}
        """Members that a committed configuration has removed, and until when they receive the
        log."""

    def change_members(
        self,
        voters: Sequence[int],
        learners: Sequence[int],
        places: Sequence[ServerAddress],
        now_ns: int,
    ) -> None:
        """See ``Core.change_members``."""
        if self._membership.is_joint or self._membership.index > self._log.commit_index:
            raise TideError(Code.BUSY, "another membership change is under way; wait for its end")
        if not self._log.has_committed(self._term):
            raise TideError(Code.BUSY, "this leader has only just been elected; try again")
        current = self._membership.current
        target = plan_change(current, voters, learners, places)
        if not is_same_group(current, target):
            self.append(target, now_ns)

    def append(self, configuration: Configuration, now_ns: int) -> None:
        """Append a configuration, which is in force at once."""
        record = Record(self._term, self._log.last_index + 1, pack(configuration), Kind.MEMBERS)
        self._log.append([record])
        self._membership.appended(record.index, configuration)
        self.add_followers(now_ns)

    def add_followers(self, now_ns: int) -> None:
        """Create a follower for each new member."""
        for peer in self._membership.peers:
            if peer not in self._followers:
                self._followers[peer] = Follower(self._log, now_ns)
        self._heartbeats.measure_lease()

    def settle(self, now_ns: int) -> bool:
        """Continue a change whose configuration is committed. Return whether it removed the
        leader."""
        membership = self._membership
        log = self._log
        if self._settled_index == membership.index:
            return False
        if membership.index > log.commit_index or not log.has_committed(self._term):
            return False
        if not membership.is_voter and not membership.is_joint:
            return membership.index <= log.applied_index  # first answer the committed requests
        self._settled_index = membership.index
        # Removed members receive the log until they have their removal, or time out: a member that
        # is unaware of its removal would start futile elections for ever.
        until_ns = now_ns + 4 * self._timing.election_min_ns
        for server in self._followers:
            if server not in membership.peers:
                self._removed_until_ns.setdefault(server, until_ns)
        if membership.is_joint:
            self.append(after_joint(membership.current), now_ns)
        return False

    # --- members that leave ----------------------------------------------------------------------

    def is_leaving(self, server: int) -> bool:
        """Whether replies of a removed member are still accepted."""
        return server in self._removed_until_ns

    def knows_removal(self, server: int) -> bool:
        """Whether a removed member has the record that removes it."""
        return (
            server in self._removed_until_ns
            and self._followers[server].match_index >= self._settled_index
        )

    def forget(self, server: int) -> None:
        """Send nothing more to a removed member."""
        del self._followers[server]
        self._removed_until_ns.pop(server, None)

    def tick(self, now_ns: int) -> None:
        """Forget removed members that did not answer in time."""
        for server, until_ns in list(self._removed_until_ns.items()):
            if now_ns >= until_ns:
                self.forget(server)

    def rolled_back(self) -> None:
        """Update the followers after the leader has discarded unsent records, which may include a
        configuration."""
        for server in [
            follower for follower in self._followers if follower not in self._membership.peers
        ]:
            self.forget(server)


# --- configuration transitions -------------------------------------------------------------------


def plan_change(
    current: Configuration,
    voters: Sequence[int],
    learners: Sequence[int],
    places: Sequence[ServerAddress],
) -> Configuration:
    """Return the next configuration on the way from ``current`` to these members; it is joint if
    the voters change (Raft section 6). Raises INVALID if the requested group is not allowed.

    A voter that becomes a learner is in both lists of the joint configuration, and votes until that
    configuration is replaced.
    """
    _check_members(current, voters, learners, places)
    staying = {*voters, *learners}
    if set(voters) == set(current.voters):
        removed = [server for server in current.learners if server not in staying]
        return Configuration(
            list(voters),
            [],
            list(learners),
            _addresses_of(places, staying),
            [*current.removed, *removed],
        )
    removed = [server for server in current.learners if server not in staying]
    by_server = {address.server: address for address in (*current.places, *places)}
    return Configuration(
        list(voters),
        list(current.voters),
        list(learners),
        _addresses_of(by_server.values(), staying | set(current.voters)),
        [*current.removed, *removed],
    )


def after_joint(joint: Configuration) -> Configuration:
    """Return the C_new that follows a committed C_old,new."""
    staying = {*joint.voters, *joint.learners}
    removed = [server for server in joint.voters_before if server not in staying]
    return Configuration(
        joint.voters,
        [],
        joint.learners,
        _addresses_of(joint.places, staying),
        [*joint.removed, *removed],
    )


def is_same_group(current: Configuration, target: Configuration) -> bool:
    """Whether a change from ``current`` to ``target`` would have no effect."""
    return (
        set(current.voters) == set(target.voters)
        and not current.voters_before
        and set(current.learners) == set(target.learners)
        and {address.server: address for address in current.places}
        == {address.server: address for address in target.places}
    )


def _addresses_of(places: Iterable[ServerAddress], servers: Iterable[int]) -> list[ServerAddress]:
    return [address for address in places if address.server in servers]


def _check_members(
    current: Configuration,
    voters: Sequence[int],
    learners: Sequence[int],
    places: Sequence[ServerAddress],
) -> None:
    members = [*voters, *learners]
    if not voters:
        raise _invalid("a group without voters cannot commit anything; keep at least one")
    for server in members:
        if members.count(server) > 1:
            raise _invalid(f"{server:016x} is listed twice; list each member once")
        if server <= 0:
            raise _invalid(f"{server} is not the id of a server")
        if server in current.removed:
            raise _invalid(
                f"{server:016x} was removed from the group, and its id is never used again; "
                "reformat its data directory to get a new id"
            )
    if len(voters) % 2 == 0:
        raise _invalid(
            f"{len(voters)} voters survive no more failures than {len(voters) - 1} do; "
            "an odd number is needed"
        )
    if len(members) > MEMBERS_MAX:
        raise _invalid(f"{len(members)} members are too many; at most {MEMBERS_MAX} are possible")
    if sorted(address.server for address in places) != sorted(members):
        raise _invalid("each member needs exactly one address record")


def _invalid(reason: str) -> TideError:
    return TideError(Code.INVALID, reason)
