"""Relays ``tidefs watch`` to the leader, for users who can reach only the mount.

The kernel identifies the directory and the caller, so a command can forge neither, and the leader
checks that user's permissions. The attributes are neither stored nor listed, and each value is a
``Relayed``. The mount holds no state for a watcher.

    system.tidefs.feed.open.CURSOR         a ``FeedOpened``; CURSOR may be empty
    system.tidefs.feed.directory.CURSOR    a ``FeedPage``
    system.tidefs.feed.tree.CURSOR         a ``FeedPage`` of a recursive watch

The kernel checks no permission for ``system.`` attributes (``xattr_permission`` in fs/xattr.c), so
the last events of a removed directory can be read through a descriptor.
"""

import trio

from ...fs.codec import pack
from ...fs.errors import Code, TideError
from ...fs.limits import FEED_PAUSE_MS, XATTR_VALUE_MAX_BYTES
from ...fs.messages.base import Message
from ...fs.messages.feed import FEED_XATTR, FeedPage, OpenFeed, ReadFeed
from ...fs.messages.own_snapshots import Relayed
from ...fs.permissions import User
from .closes import FeedLink

WAIT_S = 0.5
"""How long a read waits for events. Only a fatal signal ends the caller's getxattr(2) earlier."""
TIMEOUT_MS = 5_000
_EVENTS_MAX_BYTES = XATTR_VALUE_MAX_BYTES - 1_024


async def relayed(link: FeedLink, inode: int, name: bytes, user: User) -> bytes:
    """The value of one of the attributes."""
    what, _, cursor = name.removeprefix(FEED_XATTR).decode("ascii", "replace").partition(".")
    if what not in ("open", "directory", "tree"):
        raise TideError(Code.NO_ATTRIBUTE, f"{name!r} of inode {inode}")
    inode = link.to_remote(inode)
    groups = list(user.groups)
    reply: Message
    try:
        with trio.move_on_after(link.meta.round_trip().timeout_s(TIMEOUT_MS, 2)):
            if what == "open":
                reply = await link.meta.call(OpenFeed(inode, cursor, user.uid, groups))
            else:
                reply = await _page(link, ReadFeed(inode, cursor, what == "tree", user.uid, groups))
            return pack(Relayed(pack(reply)))
        raise TideError(Code.TIMED_OUT, link.meta.trouble)
    except TideError as error:
        return pack(Relayed(b"", error.code, error.detail))


async def _page(link: FeedLink, request: ReadFeed) -> FeedPage:
    """Read a page, or the part of it that fits into an attribute."""
    growth = link.meta.feeds.next_growth()
    page = await link.meta.call(request)
    if page.end and not page.events:
        await trio.sleep(FEED_PAUSE_MS / 1000)
        with trio.move_on_after(WAIT_S):
            await growth.wait()
    size_bytes = 0
    for count, event in enumerate(page.events):
        size_bytes += len(pack(event))
        if size_bytes > _EVENTS_MAX_BYTES and not count:
            raise TideError(Code.TOO_LARGE, "a path is too long for a watch through the mount")
        if size_bytes > _EVENTS_MAX_BYTES:
            return FeedPage(page.events[:count], page.events[count - 1].cursor, end=False)
    return page
