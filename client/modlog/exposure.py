"""Passes each decision of the replay rule through the privacy gate (`merge/gate.py`), and restricts
or refuses what the gate objects to. Does no I/O."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from ...fs import acl
from ...fs.attributes import Attributes, Kind
from ...fs.messages.meta import Change, Create, MakeDirectory, SetAttributes
from ..merge.gate import PrivacyGate
from ..salvage.changes import Outcome
from .decisions import CHANGED, Decision, DecisionFacts, Send, UnknownFactError, conflict, notice
from .log import Record
from .readers import OTHERS, merged_permissions
from .versions import Versions
from .views import Seen, Servers, protection_of


class Exposure:
    """The decisions of one replay about permissions."""

    def __init__(self, versions: Versions, seen: dict[Record, Seen]) -> None:
        """A change that had left the log when ``seen`` was built has no view."""
        self._differs: set[int] = set()
        """The inodes whose permissions or names the replay has not made as the log predicts."""
        self._only_names: set[int] = set()
        """Those of them whose permissions are as predicted."""
        self._retains: set[int] = set()
        """The inodes with contents or entries that the log has replaced or removed."""
        self._versions = versions
        self._seen = seen

    def seen(self, record: Record) -> Seen:
        return self._seen.get(record) or Seen({record.result.inode: record.result}, {})

    def renumber(self, numbers: Mapping[int, int]) -> None:
        self._seen = {record: seen.renumbered(numbers) for record, seen in self._seen.items()}

    def diverged(self, differs: Iterable[int], retains: Iterable[int]) -> None:
        """Record the effect of a change that was lost, or has got a conflict name."""
        self._note_permissions(*differs)
        self._retains.update(retains)

    def misplaced(self, inodes: Collection[int], directories: Iterable[int]) -> None:
        """Record the effect of a lost change of the entries of directories."""
        self._only_names.update(inode for inode in inodes if inode not in self._differs)
        self._differs.update(inodes)
        self._retains.update(directories)

    def _note_permissions(self, *inodes: int) -> None:
        self._differs.update(inodes)
        self._only_names.difference_update(inodes)

    def _servers(self, record: Record, facts: DecisionFacts) -> Servers:
        return Servers(self.seen(record), self._versions, self._differs, facts)

    def _gate(self, record: Record, facts: DecisionFacts) -> PrivacyGate:
        servers = self._servers(record, facts)
        return PrivacyGate(servers, servers.seen, lambda inode: self._unseen(record, inode))

    def _unseen(self, record: Record, inode: int) -> str:
        versions = self._versions
        opened = {one.inode for one in record.opened}
        below = {versions.copies.get(inode, inode), *opened}
        revised = below - {inode} if record.target else below  # the gate compares a moved inode
        # A lost change of a name in the subtree shows in its directory. One elsewhere is harmless.
        differing = (revised & self._differs) - (opened & self._only_names)
        is_same = revised.isdisjoint(versions.revised) and not differing
        is_same = is_same and below.isdisjoint(versions.rewritten)
        return "" if is_same and below.isdisjoint(self._retains) else CHANGED

    def passes(self, record: Record, *, is_exclusive: bool) -> bool:
        """Whether the gate lets a change pass as it was made, without a question to the servers.
        ``is_exclusive``: leases have kept all other clients out."""
        inode = record.result.inode
        if record.target is None and not (record.changes_contents or record.sets_permissions):
            return True  # it gives nobody access
        facts = DecisionFacts(lambda _: {})
        servers = self._servers(record, facts)
        seen = servers.seen
        may_open = record.crosses_directories or record.sets_permissions
        if not self._differs.isdisjoint(seen.inodes) or (may_open and self._unseen(record, inode)):
            return False
        is_complete = is_exclusive or record.target is not None or seen.has_all_names(inode)
        if is_complete and all(map(servers.is_as_seen, seen.inodes)):
            return True  # the two views are equal
        with suppress(UnknownFactError):
            if record.changes_contents:
                return self.may_write(record, facts)
            if record.before is None and servers.is_as_seen(record.parent.inode):
                return not self._gate(record, facts).data(inode, directory=record.parent.inode)
        return False

    def may_write(self, record: Record, facts: DecisionFacts) -> bool:
        return self._gate(record, facts).data(record.result.inode) is None

    def mode_of_copy(self, record: Record, directory: int, facts: DecisionFacts) -> int:
        """The mode of a conflict copy, which does not get the ACL of its original. The copy of a
        copy is private, so the gate cannot ask for another."""
        ours = record.result
        mode = acl.without_privileges(ours.mode)
        own = self._servers(record, facts).inherited(ours, mode, directory)
        objection = self._gate(record, facts).data(ours.inode, own=own, directory=directory)
        return mode & ~OTHERS if objection or ours.inode in self._versions.copies else mode

    def named(self, record: Record, send: Send, facts: DecisionFacts) -> Decision:
        """A creation, a link or a rename. An inode that would get unforeseen readers in its new
        directory becomes private, unless it has the work of another client."""
        inode = record.result.inode
        target = record.directories[-1].inode
        gate, servers = self._gate(record, facts), self._servers(record, facts)
        (request,) = send.requests
        requests: tuple[Change[Any], ...]
        if record.before is not None:
            source = record.parent.inode if record.source else 0
            if (objection := gate.name(inode, source, target)) is None:
                return send
            if objection.cause is CHANGED or record.result.kind is Kind.SYMLINK:
                return conflict(f"{CHANGED}, and the new directory has more readers")
            mode = servers.permissions(inode).mode
            requests = SetAttributes(send.inode, mode=mode & ~OTHERS), request
        elif isinstance(request, Create | MakeDirectory):
            own = protection_of(record.result)
            if not servers.is_as_seen(target):
                mode = request.mode if own.unread_acl else own.mode
                own = servers.inherited(record.result, mode, target)
            if own != protection_of(record.result):
                self._note_permissions(send.inode)
            if gate.data(inode, own=own, directory=target) is None:
                return send
            requests = (replace(request, mode=request.mode & ~OTHERS),)
        else:
            return send
        self._note_permissions(send.inode)
        cause = "another client has given its directory more readers, so only its owner has access"
        told = notice(send.inode, Outcome.RESTRICTED, cause, (target, send.name))
        return send._replace(requests=requests, notices=(*send.notices, told))

    def set_attributes(
        self, record: Record, request: SetAttributes, now: Attributes, facts: DecisionFacts
    ) -> Send:
        """Apply only that part of a chmod or chown which both sides have allowed."""
        if not record.sets_permissions:
            return Send((request,))
        before = record.subjects[0]
        merged = merged_permissions(request, before, now, is_limited=False)
        own = self._servers(record, facts).permissions(before.inode).after(merged)
        if self._gate(record, facts).permissions(before.inode, own, protection_of(record.result)):
            merged = merged_permissions(request, before, now, is_limited=True)
        if merged == request:
            return Send((request,))
        mode = now.mode if merged.mode is None else merged.mode
        cause = f"{CHANGED}, so it has mode {mode:o} and no readers that either side has excluded"
        return self._restricted(record, merged, cause)

    def may_set_acl(self, record: Record, request: Change[Any], facts: DecisionFacts) -> bool:
        own = protection_of(record.result).after(request)
        return self._gate(record, facts).permissions(record.result.inode, own, own) is None

    def make_private(self, record: Record, now: Attributes) -> Send:
        """Replace the change of an ACL by a chmod that leaves access only to the owner."""
        cause = "its new ACL could give readers to data that was not meant for them, so only its"
        private = SetAttributes(now.inode, mode=now.mode & ~OTHERS)
        return self._restricted(record, private, f"{cause} owner has access")

    def _restricted(self, record: Record, request: SetAttributes, cause: str) -> Send:
        self._note_permissions(request.inode)
        told = notice(request.inode, Outcome.RESTRICTED, cause, None)
        return Send((request,), notices=(told._replace(arguments=record.arguments),))
