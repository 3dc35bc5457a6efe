"""Resolves paths by the rules of path_resolution(7), within the root of a connection.

As after chroot(2), ``..`` of the root is the root, and an absolute symbolic link starts there.
Names and attributes always come from the leader: one Compound looks up a whole run of names.
"""

import os
from collections import deque
from collections.abc import Iterable
from enum import Enum, auto
from itertools import islice, takewhile
from typing import Any, NamedTuple, TypeAlias

from ....client.servers.future import settled
from ....client.vfs.names import DOTS
from ....client.vfs.vfs import Vfs
from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.limits import COMPOUND_STEPS_MAX, NAME_MAX_BYTES, PATH_MAX_BYTES, SYMLINKS_FOLLOWED_MAX
from ....fs.messages.base import Request, from_wire, to_wire
from ....fs.messages.meta import CURRENT, Compound, Entry, GetAttributes, Lookup, Node, Step
from ....fs.permissions import SEARCH
from .permissions import Permissions

AnyPath: TypeAlias = str | bytes | os.PathLike[str] | os.PathLike[bytes]

_URL = b"tidefs://"


def encoded(path: AnyPath) -> bytes:
    """A path as bytes. Raises TypeError and ValueError as the functions of ``os`` do."""
    raw = os.fsencode(path)
    if b"\0" in raw:
        raise ValueError("embedded null byte")
    if not raw:
        raise TideError(Code.NO_ENTRY)
    if len(raw) > PATH_MAX_BYTES:
        raise TideError(Code.NAME_TOO_LONG)
    return raw


class Follow(Enum):
    """When a symbolic link at the end of a path is followed."""

    ALWAYS = auto()
    NEVER = auto()
    WITH_SLASH = auto()
    """If the path ends in a slash, as in lstat(2)."""
    WITHOUT_SLASH = auto()
    """Unless the path ends in a slash, which is an error for open(2) with O_CREAT."""

    def applies(self, *, has_slash: bool) -> bool:
        return self in (Follow.ALWAYS, Follow.WITH_SLASH if has_slash else Follow.WITHOUT_SLASH)


class Place(NamedTuple):
    """The end of a path: the directories that lead there from the root, the last name, and its
    inode if it exists. The name is empty for the root."""

    directories: list[Attributes]
    name: bytes
    found: Attributes | None
    has_slash: bool

    @property
    def directory(self) -> Attributes:
        """The directory that has, or would have, the name."""
        return self.directories[-1]

    @property
    def is_entry(self) -> bool:
        """Whether the name can be created or removed, unlike the root, ``.`` and ``..``."""
        return bool(self.name) and self.name not in DOTS

    def check_name(self) -> None:
        """Check that the last name is not too long to exist."""
        if len(self.name) > NAME_MAX_BYTES:
            raise TideError(Code.NAME_TOO_LONG)

    def existing(self) -> Attributes:
        """The inode, which must exist, and be a directory if the path ends in a slash."""
        if self.found is None:
            self.check_name()
            raise TideError(Code.NO_ENTRY)
        if self.has_slash and self.found.kind is not Kind.DIRECTORY:
            raise TideError(Code.NOT_A_DIRECTORY)
        return self.found

    def existing_directory(self) -> Attributes:
        """The inode, which must be a directory."""
        return self._replace(has_slash=True).existing()

    def existing_file(self) -> Attributes:
        """The inode, which must be a regular file."""
        found = self.existing()
        if found.kind is Kind.DIRECTORY:
            raise TideError(Code.IS_A_DIRECTORY)
        if found.kind is not Kind.FILE:
            raise TideError(Code.INVALID, "not a regular file")
        return found


class Walker:
    """Resolves the paths of one connection."""

    def __init__(self, vfs: Vfs, permissions: Permissions, root: int, *, follows: bool) -> None:
        self.root = root
        self._follows = follows
        self._vfs = vfs
        self._permissions = permissions

    async def walk(self, path: AnyPath, follow: Follow = Follow.ALWAYS) -> Place:
        """Resolve a path. Only its last name may be missing."""
        raw = encoded(path)
        if raw[: len(_URL)].lower() == _URL:
            raise ValueError("a URL is not a path: give only the part after host:port")
        names, has_slash = deque(_names_in(raw)), raw.endswith(b"/")
        root, ahead = await self._look_up(self.root, names)
        directories, links = [root], 0
        while names:
            name, directory = names.popleft(), directories[-1]
            await self._permissions.check(SEARCH, directory)
            if name in DOTS:
                if name == b".." and len(directories) > 1:
                    directories.pop()
                if not names:
                    return Place(directories, name, directories[-1], has_slash)
                continue
            found = ahead.popleft() if ahead else await self._next(directory, name, names, ahead)
            is_link = found is not None and found.kind is Kind.SYMLINK
            if not names and not (is_link and follow.applies(has_slash=has_slash)):
                return Place(directories, name, found, has_slash)
            if found is None or not is_link:
                directories.append(Place(directories, name, found, True).existing())
                continue
            links += 1
            target = await self._target(directory, found, links, is_last=not names)
            has_slash = has_slash or (not names and target.endswith(b"/"))
            names.extendleft(reversed(_names_in(target)))
            ahead.clear()
            if target.startswith(b"/"):
                del directories[1:]
        return Place(directories, b"", root, has_slash)

    async def _target(
        self, directory: Attributes, link: Attributes, count: int, *, is_last: bool
    ) -> bytes:
        if not self._follows:
            raise TideError(Code.SYMLINK_LOOP, "this connection follows no symbolic link")
        if count > SYMLINKS_FOLLOWED_MAX:
            raise TideError(Code.SYMLINK_LOOP)
        if is_last:
            self._permissions.check_follow(directory, link)
        return encoded(await settled(self._vfs.readlink(link.inode)))

    async def _next(
        self,
        directory: Attributes,
        name: bytes,
        later: Iterable[bytes],
        ahead: deque[Attributes | None],
    ) -> Attributes | None:
        """Look up a name, and put the inodes of ``later`` names into ``ahead``."""
        if len(name) > NAME_MAX_BYTES:
            return None  # the caller knows which other errors take precedence
        ahead += (await self._look_up(directory.inode, [name, *later]))[1]
        if ahead:
            return ahead.popleft()
        # Sent alone, the request is repeated after a temporary error, or raises a final one.
        return (await settled(self._vfs.lookup(directory.inode, name))).attributes

    async def _look_up(
        self, directory: int, names: Iterable[bytes]
    ) -> tuple[Attributes, deque[Attributes | None]]:
        """The attributes of a directory, and of some of the inodes on a path from there. None
        stands for a missing name."""
        plain = islice(takewhile(_is_plain, names), COMPOUND_STEPS_MAX - 1)
        steps = [_step(GetAttributes(directory)), *(_step(Lookup(CURRENT, one)) for one in plain)]
        reply = await self._vfs.core.meta.call(Compound(steps))
        if not reply.outcomes:
            return (await settled(self._vfs.getattr(directory, None))).attributes, deque()
        first, *others = reply.outcomes
        found: deque[Attributes | None] = deque(
            self.with_local_writes(from_wire(Entry, one.fields).attributes) for one in others
        )
        if reply.code == Code.NO_ENTRY:
            found.append(None)
        return from_wire(Node, first.fields).attributes, found

    def with_local_writes(self, attributes: Attributes) -> Attributes:
        """Attributes from the leader, with the effect of this client's unsent writes. Only files
        that were opened enter the caches, so visiting a tree takes no memory."""
        core = self._vfs.core
        if core.files.peek(attributes.inode) is None:
            return attributes
        core.metadata.absorb(attributes)
        return core.metadata.known(attributes).attributes


def _names_in(path: bytes) -> list[bytes]:
    return [name for name in path.split(b"/") if name]


def _is_plain(name: bytes) -> bool:
    return name not in DOTS and len(name) <= NAME_MAX_BYTES


def _step(request: Request[Any]) -> Step:
    return Step(request.METHOD, list(to_wire(request)))
