"""Merges the bytes of files: what was written here, and what others have written or removed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Create, CreateUnnamed, Link, Publish, SetAttributes, SetXattr
from ...servers.interface import MetaServers
from ..disconnected.change_log import ChangeLog
from ..disconnected.conflicts import Kind as Why
from ..disconnected.inode_numbers import Numbers
from ..disconnected.records import LoggedChange, NewFile
from ..disconnected.tree import Tree
from .attributes import may_still_write, with_old_bytes
from .owners import create_inode
from .places import Made, Places
from .remote import Remote
from .upload import Appended, Uploads


class Files:
    """The rules for regular files."""

    def __init__(
        self,
        meta: MetaServers,
        remote: Remote,
        uploads: Uploads,
        places: Places,
        tree: Tree,
        log: ChangeLog,
        numbers: Numbers,
        forget: Callable[[list[int]], None],
    ) -> None:
        """``forget``: what the mount has cached of these inodes is out of date."""
        self._forget = forget
        self._meta = meta
        self._remote = remote
        self._uploads = uploads
        self._places = places
        self._tree = tree
        self._log = log
        self._numbers = numbers
        self._contested: dict[tuple[int, bytes], str] = {}
        """Names of files that others have changed, and that get another file here; with the common
        ancestor of both, see ``Conflict.base``."""

    async def contest(self, place: tuple[int, bytes], inode: int) -> None:
        """Others have changed the file that had a name, and a later change gives it to another
        one."""
        self._contested[place] = await self.ancestor(inode)

    async def ancestor(self, inode: int) -> str:
        """What a file had before it was changed or replaced here: see ``Conflict.base``."""
        base = self._log.base(inode)
        return "" if base is None else await self._uploads.ancestor(inode, base.attributes)

    # --- new files

    async def create(self, request: Create, change: LoggedChange) -> None:
        """The name appears with all bytes of the file."""
        inode, place = change.made, (request.parent, request.name)
        home = await self._places.home(request.parent)

        sent = change.sent_as

        async def is_same(there: Attributes) -> bool:
            if sent is not None and there.inode == sent.attributes.inode:
                return True  # the answer was lost
            if there.kind is Kind.FILE and not (there.size or request.exclusive):
                return True  # open(2) would have opened it, and there are no bytes to lose
            return await self._is_equal(inode, there)

        made = await self._places.made(
            *(request.parent, home, request.name),
            partial(self._make, inode, request, home),
            is_same,
        )
        if made.name != request.name:
            if place in self._contested:
                base = self._contested[place]
                self._places.report(Why.UPDATE_UPDATE, place, CHANGED_TOO, ours=made, base=base)
            else:
                self._places.report(Why.NAME_NAME, place, TAKEN, ours=made)
        self._numbers.add(inode, made.attributes.inode)
        there = made.attributes
        if sent is not None and there.inode == sent.attributes.inode:
            there = with_old_bytes(there, sent.attributes)
            self._uploads.was_sent(inode, sent.version)
        self._places.learn(inode, there, place, bytes_too=True)

    async def _is_equal(self, inode: int, there: Attributes) -> bool:
        return there.kind is Kind.FILE and await self._uploads.is_equal(inode, there)

    async def _make(
        self, inode: int, request: Create, home: int, name: bytes, *, is_copy: bool = False
    ) -> Attributes:
        """Make a file with the bytes of this machine. ``is_copy``: of one that the servers had, so
        no later change brings its extended attributes."""
        if self._uploads.has(inode):
            unnamed = CreateUnnamed(
                home, request.mode, request.uid, request.gid, request.umask, linkable=True
            )
            async with self._uploads.unnamed(inode, unnamed, self._mtime_ns(inode)) as file:
                if is_copy:
                    await copy_xattrs(self._meta, self._tree, inode, file.inode)
                self._places.sends_as(NewFile(file, self._uploads.version(inode)))
                reply = await self._meta.call(Link(file.inode, home, name))
        else:
            new = Create(
                *(home, name, request.kind, request.mode, request.uid, request.gid),
                *(request.device, True, False, request.umask),
            )
            reply = await create_inode(self._meta, new)
        self._places.learn_directory(request.parent, reply.parent)
        if reply.attributes.mtime_ns == self._mtime_ns(inode):
            return reply.attributes
        time = SetAttributes(reply.attributes.inode, mtime_ns=self._mtime_ns(inode))
        return (await self._meta.call(time)).attributes

    def _mtime_ns(self, inode: int) -> int:
        known = self._tree.inode(inode)
        return self._places.now_ns if known is None else known.mtime_ns

    # --- new bytes

    async def publish(self, request: Publish, change: LoggedChange) -> None:
        """Others may replace the file between the check and the publication: LAYOUT_CHANGED."""
        inode = request.inode
        if not self._uploads.has(inode):
            self._note_missing(inode)
            return
        now = await self._remote.attributes(inode)
        if now is None:
            await self.revive(inode, *self._places.place(inode))
            return
        if self._uploads.is_sent(inode):
            return  # with an earlier change; what others have done since was done to these bytes
        before = self._places.before(inode, now)
        if before.data_version == now.data_version:
            await self._replace(inode, before, now)
        elif await self._uploads.is_equal(inode, now):
            self._places.learn(inode, now, bytes_too=True)
        elif await self.append(inode, now, inode) is None:
            await self._copy(inode, Why.UPDATE_UPDATE, CHANGED_TOO)

    async def _replace(self, inode: int, before: Attributes, now: Attributes) -> None:
        if not may_still_write(before, now):
            await self._copy(
                inode, Why.REFUSED, "others have taken away the permission to write it"
            )
            return
        known = self._tree.inode(inode)
        if known is not None:
            self._places.may_be_sent(inode, before.size, known.size - before.size)
        published = await self._uploads.publish(inode, now, self._mtime_ns(inode))
        if not published.links:  # others have removed it just then
            raise TideError(Code.STALE_HANDLE, f"inode {inode}")
        self._places.learn(inode, published, bytes_too=True)

    def _note_missing(self, inode: int) -> None:
        """There are no bytes: the file was removed since, unless they were lost."""
        known = self._tree.inode(inode)
        if known is None or not known.links:
            return
        if not self._places.is_kept(inode):
            lost = "what was written here is not on this machine any more: its cache was damaged"
            self._places.report(Why.REFUSED, self._places.place(inode), lost)

    async def append(self, inode: int, there: Attributes, old: int) -> Attributes | None:
        """Merge what both have appended to a file, if they have done nothing else. The version on
        the servers that later changes are based on; None: they have done more. ``old``: the inode
        that the file had before, 0: there was none."""
        known, base = self._tree.inode(inode), self._log.base(old)
        if known is None or not old:
            return None
        before = self._places.before(old, there)
        sent = (0, 0) if base is None else (base.sent_at, base.sent_bytes)
        merged = await self._uploads.append(
            inode,
            there,
            Appended(before.size, *sent),
            known.mtime_ns,
            known.data_version,
            partial(self._places.may_be_sent, old),
        )
        if merged is None:
            return None
        known = self._tree.inode(inode)
        if merged.is_newest and known is not None:
            known.size = merged.attributes.size
            self._tree.tables.inodes.put(known)
            self._places.learn(inode, merged.attributes, bytes_too=True)
            self._forget([inode])  # at once: the new bytes must not be read with the old size
            return merged.attributes
        return there  # a later change brings the rest

    # --- both versions

    async def _copy(self, inode: int, why: Why, detail: str) -> None:
        """Put this machine's version of a file beside that of the others. Later changes go there,
        too."""
        theirs, base = self._numbers.there(inode), await self.ancestor(inode)
        place = self._places.place(inode)
        ours = await self._place_beside(inode, *place)
        self._numbers.add(self._log.next_inode(), theirs)  # two files have two numbers here, too
        self._places.report(why, place, detail, ours=ours, base=base)

    async def back_up(self, inode: int, parent: int, name: bytes) -> bool:
        """Create a file with this machine's version of a file that stays with others; whether the
        version is cached and the name was free."""
        if not self._uploads.has(inode):
            return False
        there = await self._remote.lookup(await self._places.home(parent), name)
        if there is not None and not await self._is_equal(inode, there):
            return False
        theirs = self._numbers.there(inode)
        await self._place_beside(inode, parent, name)
        self._numbers.add(self._log.next_inode(), theirs)
        return True

    async def revive(self, inode: int, parent: int, name: bytes) -> None:
        """Others have removed a file that was changed here: it stays, under its name if that is
        free. The same for a file whose creation the servers have refused before."""
        base, was_refused = await self.ancestor(inode), self._numbers.is_only_here(inode)
        ours, place = await self._place_beside(inode, parent, name), (parent, name)
        if was_refused:
            self._places.accepted(place)
            if ours is not None and ours.name != name:
                self._places.report(Why.NAME_NAME, place, TAKEN, ours=ours)
        elif ours is not None and ours.name == name:
            self._places.report(Why.UPDATE_REMOVE, place, REMOVED, ours=ours)
        elif ours is not None:
            self._places.report(Why.UPDATE_UPDATE, place, CHANGED_TOO, ours=ours, base=base)

    async def _place_beside(self, inode: int, parent: int, name: bytes) -> Made | None:
        """This machine's version on the servers; None: others have the same under the name."""
        known = self._tree.inode(inode)
        assert known is not None, "it was changed here"
        home = await self._places.home(parent)
        request = Create(
            *(parent, name, Kind.FILE, known.mode, known.uid, known.gid, 0),
            *(True, False),
        )
        made = await self._places.made(
            parent,
            home,
            name,
            partial(self._make, inode, request, home, is_copy=True),
            partial(self._is_equal, inode),
        )
        self._numbers.add(inode, made.attributes.inode)
        self._places.learn(inode, made.attributes, (parent, name), bytes_too=True)
        is_ours = made.is_new or made.attributes.mtime_ns == self._mtime_ns(inode)
        return made if is_ours or made.name != name else None


async def copy_xattrs(meta: MetaServers, tree: Tree, inode: int, there: int) -> None:
    """Give a new file on the servers the extended attributes of a file of this machine."""
    for name, value in [*tree.tables.xattrs.of(inode)]:
        try:
            await meta.call(SetXattr(there, name, value, 0))
        except TideError as error:
            if error.code is not Code.NOT_PERMITTED:  # a limited machine cannot set all
                raise


REMOVED = "others have removed it: it stays"
CHANGED_TOO = "others have changed it as well"
TAKEN = "others have made something else of this name"
