"""Adds the steps of a plan to the working copy.

Each step that can give data more readers passes the privacy gate (`merge/gate.py`). A rule that has
a better outcome than a refusal asks first, with the methods that end in ``objection``.
"""

from collections.abc import Callable
from functools import cached_property, partial
from typing import Any

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import (
    Change,
    Link,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.messages.modlog import Ancestor
from ...merge.gate import UNKNOWN, Objection, PrivacyGate
from ...merge.permissions import OWNER_ONLY, Permissions
from ..tree.records import EntryKey, entries_of
from ..tree.tree import decoded
from .views import gate_of, moments_of_data
from .working_copy import FIRST_VERSION, Step, WorkingCopy, with_xattr


class ExposureError(TideError):
    """The gate objects to a step. Unless a rule handles that, the change is listed as refused."""

    def __init__(self, objection: Objection) -> None:
        super().__init__(Code.ACCESS_DENIED, objection.cause)


class Draft(WorkingCopy):
    """A plan under construction."""

    # --- the gate

    @cached_property
    def gate(self) -> PrivacyGate:
        return gate_of(self, self._conceal_superseded)

    @cached_property
    def _passed(self) -> set[tuple[object, ...]]:
        """What the gate has let pass, by change."""
        return set()

    def _conceal_superseded(self, inode: int, now: Attributes) -> None:
        """The log omits the writes and the permission changes of an inode that it removes, so the
        servers can have a state that the new readers never saw. That state becomes private."""
        base = self.base(inode).attributes
        theirs = self.permissions(now)
        is_file = now.kind is Kind.FILE
        if not theirs.readers or (
            is_file and now.links > base.links
        ):  # it stays, under another's name
            return
        is_written = is_file and self.last(inode)[0].data_version != base.data_version
        if is_written or theirs.exceeds(self.last_permissions(inode)):
            self.set_attributes(SetAttributes(inode, mode=now.mode & OWNER_ONLY))
            self.finish()  # after a restart, this must not look like another client's change

    def exposure(
        self, inode: int, *, holder: int = 0, own: Permissions | None = None, directory: int = 0
    ) -> Objection | None:
        """Ask ``PrivacyGate.data`` in each view that the author of the data has had."""
        of_change = self.moment
        try:
            for moment in moments_of_data(self, inode):
                self.moment = moment
                is_chosen = not self.tree.late.has_entered(inode, directory, moment)
                if objection := self.gate.data(
                    inode, holder=holder, own=own, directory=directory, is_chosen=is_chosen
                ):
                    return objection
            return None
        finally:
            self.moment = of_change

    def data_objection(self, inode: int, holder: int = 0) -> Objection | None:
        """Against the data of a file in its remote inode, or in that of ``holder``."""
        return self._noted(self.exposure(inode, holder=holder), "data", inode)

    def whole_objection(self, inode: int, own: Permissions, directory: int) -> Objection | None:
        """Against a file that gets all its data and the permissions ``own`` at once. The caller
        may continue with these permissions, or after an objection with access only for the owner.
        ``directory``: that of a new inode, or 0."""
        self._passed.update((self.change, kind, inode) for kind in ("data", "permissions"))
        is_file = self.local.is_kind(inode, Kind.FILE)
        return self.exposure(inode, own=own, directory=directory) if is_file else None

    def name_objection(self, inode: int, target: int) -> Objection | None:
        """Against a name for an existing inode in the directory ``target``."""
        moved = entries_of(self.local.item(self.change).request)[0]
        present = moved if self.is_at(inode, moved) else self.shared_entry(inode)
        source = present[0] if present else 0
        return self._noted(self.gate.name(inode, source, target), "name", inode, target)

    def _noted(self, objection: Objection | None, *request: object) -> Objection | None:
        (self._passed.discard if objection else self._passed.add)((self.change, *request))
        return objection

    def _require(self, ask: Callable[[], Objection | None], *request: object) -> None:
        if (self.change, *request) not in self._passed and (objection := ask()):
            raise ExposureError(objection)

    def _require_permissions(self, request: SetAttributes | SetXattr | RemoveXattr) -> None:
        gate, inode = self.gate, request.inode
        own = gate.servers.permissions(inode).after(request)
        seen = gate.author.permissions(inode)
        if seen is UNKNOWN:  # a mode alone would make it public, whatever ACL the author saw
            seen = self.base_permissions(inode)
        meant = seen.after(request)
        self._require(partial(gate.permissions, inode, own, meant), "permissions", inode)

    # --- steps

    def _step(self, request: Change[Any], inode: int = 0) -> None:
        self._steps.append(Step(self.change, self.time_ns, request, inode))

    def take_name(self, request: RemoveDirectory | Unlink, gone: Attributes) -> None:
        """Add a removal. The caller describes its result."""
        self._step(request, gone.inode)

    def give_names(self, request: Link | Rename, *arrivals: tuple[int, int]) -> None:
        """Add a request that gives inodes names in directories. The caller describes its result."""
        for arrival in arrivals:
            self._require(partial(self.name_objection, *arrival), "name", *arrival)
        self._step(request, self.number(arrivals[0][0]) if isinstance(request, Rename) else 0)

    def state_deletion(self, inode: int, directory: int) -> None:
        """Let the last step, which deletes a name of an inode, state the local permissions."""
        deletions = self.log.deletions
        packed = self.local.item(self.change).change.ancestors
        seen: list[Ancestor] = decoded(list[Ancestor], packed) if packed else []
        if not seen or seen[0].inode != directory:
            seen = deletions.ancestors(directory)
        if known := self.tree.inode(inode):
            seen.append(deletions.described(known, directory))
        remote = (
            replace(
                ancestor,
                inode=self.number(ancestor.inode),
                parent=self.number(ancestor.parent) or ancestor.parent,
            )
            for ancestor in seen
        )
        news = tuple(
            ancestor
            for ancestor in remote
            if ancestor.inode and self._stated.get(ancestor.inode) != ancestor
        )
        self._stated.update((ancestor.inode, ancestor) for ancestor in news)
        self._steps[-1] = self._steps[-1]._replace(ancestors=news)

    def update(self, inode: int, **values: Any) -> None:
        """Change attributes of an inode on the servers and in its base."""
        self.changes(inode)
        self.rebase(inode, **values)
        self._update_remote(self.existing(inode), **values)

    def _update_remote(self, now: Attributes, **values: Any) -> None:
        self.guards.add(now)
        self.progress.inodes[now.inode] = replace(now, **values)

    def add_links(self, inode: int, count: int) -> None:
        """Describe a step that gives an inode a name (1), moves one (0) or removes one (-1)."""
        self.changes(inode)
        now = self.existing(inode)
        before = self.base(inode).attributes
        is_gone = now.kind is Kind.DIRECTORY and count < 0
        self.rebase(inode, links=0 if is_gone else max(0, before.links + count))
        self._update_remote(now, links=0 if is_gone else now.links + count)

    def set_entry(self, entry: EntryKey, inode: int) -> None:
        """Describe a step that gives an entry to an inode, or frees it (0)."""
        now = self.existing(entry[0])
        added = 1 if inode else 0
        removed = 0 if self.lookup(entry) is None else 1
        values = {"data_version": now.data_version + 1, "size": now.size + added - removed}
        self.rebase(entry[0], **({} if self.is_changed(entry[0]) else values))
        self._update_remote(now, **values)
        self.guards.renamed.add(key := (now.inode, self.remote_name(entry)))
        self.progress.entries[key] = self.number(inode)

    def create(self, inode: int, entry: EntryKey, request: Any) -> None:
        """Create the remote inode for a local one, with the permissions that the servers derive
        (``make_inode`` in `metaserver/state/operations/`)."""
        directory = self.existing(entry[0])
        made = self.last(inode)[0]
        number = self.progress.next_inode
        self.progress.next_inode = self.progress.next_inode + 1
        self._step(replace(request, parent=directory.inode, name=self.remote_name(entry)), number)
        is_directory = made.kind is Kind.DIRECTORY
        inherited = directory.mode & acl.SET_GROUP_ID
        initial = acl.InitialPermissions(made.mode, None, None)
        if made.kind is not Kind.SYMLINK:
            default = self.xattrs(directory).get(acl.DEFAULT)
            initial = acl.initial_permissions(
                request.mode | inherited if is_directory else request.mode,
                request.umask,
                acl.decode(default) if default else None,
                is_directory=is_directory,
            )
        acls = zip(acl.NAMES, initial[1:], strict=True)
        self.progress.xattrs[number] = {
            name: acl.encode(access_list) for name, access_list in acls if access_list
        }
        self.progress.created[number] = directory.inode
        self.progress.inodes[number] = made = replace(
            made,
            inode=number,
            mode=initial.mode,
            links=2 if is_directory else 1,
            uid=request.uid,
            gid=directory.gid if inherited else request.gid,
            size=made.size if made.kind is Kind.SYMLINK else 0,
            change=FIRST_VERSION,
            data_version=FIRST_VERSION,
        )
        self.bind(inode, made)
        self.set_entry(entry, inode)

    def set_attributes(self, request: SetAttributes) -> None:
        """Change attributes. Only an owner may state a time, so the time of the change is sent as
        "now" (utimensat(2))."""
        inode = request.inode
        mode = request.mode
        if (mode, request.uid, request.gid) != (None, None, None):
            self._require_permissions(request)
        xattrs = self.xattrs(self.existing(request.inode))
        values = {
            attribute: getattr(request, attribute)
            for attribute in ("mode", "uid", "gid", "atime_ns", "mtime_ns")
        }
        self.update(
            inode, **{attribute: value for attribute, value in values.items() if value is not None}
        )
        if mode is not None and acl.ACCESS in xattrs:
            self._note_xattr(
                inode, acl.ACCESS, acl.encode(acl.with_mode(acl.decode(xattrs[acl.ACCESS]), mode))
            )
        if request.atime_ns == self.time_ns:
            request = replace(request, atime_ns=None, atime_now=True)
        if request.mtime_ns == self.time_ns:
            request = replace(request, mtime_ns=None, mtime_now=True)
        self._step(replace(request, inode=self.number(inode)))

    def set_xattr(self, request: SetXattr | RemoveXattr) -> None:
        """Set or remove an extended attribute."""
        inode = request.inode
        value = None
        self.update(inode)
        if isinstance(request, SetXattr):
            request, value = replace(request, flags=0), request.value
        if request.name == acl.ACCESS:
            self._require_permissions(request)
            after = self.permissions(self.existing(inode)).after(request)
            self.update(inode, mode=after.mode)
            value = after.access_acl
        self._note_xattr(inode, request.name, value)
        self._step(replace(request, inode=self.number(inode)))

    def _note_xattr(self, inode: int, name: bytes, value: bytes | None) -> None:
        now = self.existing(inode)
        self.progress.xattrs[now.inode] = with_xattr(self.xattrs(now), name, value)
        self._rebase_xattr(inode, name, value)

    def publish(self, inode: int, *, appends: bool = False) -> None:
        """Send the newest data of a file, which completes all its logged writes. ``appends``: add
        the unsent data to another client's version, which the base then still lacks."""
        self._require(partial(self.data_objection, inode), "data", inode)
        now = self.existing(inode)
        cached = self.contents(inode)
        mtime_ns = self.last(inode)[0].mtime_ns
        assert cached is not None, f"inode {inode} is cached"
        if cached.changed and cached.mtime_ns is not None:
            mtime_ns = cached.mtime_ns
        start = self.base(inode).attributes.size if appends else None
        size = cached.size if start is None else now.size + cached.size - start
        unlogged_ns = (cached.written_ns or 0) if cached.changed else 0
        written_ns = max(self.last(inode)[0].ctime_ns, unlogged_ns)
        time_ns = max(self.time_ns, unlogged_ns)
        request = Publish(now.inode, 0, size, mtime_ns, now.data_version, written_ns)
        self._steps.append(Step(self.change, time_ns, request, 0, inode, start))
        values = {"size": size, "mtime_ns": mtime_ns, "data_version": now.data_version + 1}
        self.rebase(inode, **({"size": cached.size} if appends else values))
        self._update_remote(now, **values)
        self.consume_writes(inode)

    def consume_writes(self, inode: int) -> None:
        """Let the logged writes of a file leave the log."""
        self.consume(map(self.local.item, self.log.trail(inode).stores))
