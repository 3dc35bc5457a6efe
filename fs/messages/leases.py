"""Promises: what a metaserver said about an inode is valid until it is recalled.

The callbacks of AFS (Howard et al. 1988), the delegations of NFSv4 (RFC 8881, section 10) and the
leases of Gray and Cheriton (1989) are one mechanism here: a *promise* to a session about an inode
with its attributes, names and bytes. A reply with ``leased`` makes a *shared* promise for each
inode in it. Before anything about the inode changes, every other session with a promise has
answered a ``Recall``, or has ended. So a promise lasts at most as long as the lease of the session,
whatever the network does, and a client that cannot renew its lease stops using the promise first.

``Claim`` makes an *exclusive* promise: no other session has a promise for the inode, and requests
of others wait until the holder has answered a recall. So the holder may keep changes to itself for
a while.

Promises are in the memory of the leader, and belong to the connection of a session. On a new
connection the session has only the exclusive promises that it names (``ResumeSession.claims``),
because others must not see a part of what it is writing. A new leader makes no change and no
promise before every session that may have promises of its predecessor has resumed or ended.
"""

import msgspec

from ..attributes import Attributes
from .base import Done, Message, Request, method
from .meta import Node


@method(0x0170)
class Recall(Request[Done]):
    """Metaserver to client: give up the promises for these inodes.

    The client answers when neither it nor its kernel uses cached information about them any more,
    and when its changes to them are committed. BUSY: this takes long and continues; ask again.
    Later replies about these inodes make new promises. See also ``quotas.BUDGETS``.
    """

    inodes: list[int]


class Scope(Message):
    """What a client must know to change an inode in advance: its volume, and the kinds of owners
    (``quotas.OwnerKind``) for which it needs budgets there. Valid with the exclusive promise."""

    volume: int
    quotas: list[int]


class Claimed(Node):
    """The reply to a Claim. Without ``scope``, an inode that is not ``limited`` is in the root
    volume and under no quota."""

    scope: Scope | None = None


@method(0x0171)
class Claim(Request[Claimed]):
    """Request an exclusive promise. Without ``leased`` in the reply, ask again later.

    ``scoped``: the client observes a ``Scope``. For other clients every inode is ``limited`` that
    is outside the root volume or under a quota.
    """

    inode: int
    scoped: bool = False


class Nodes(Message):
    """Many inodes. ``scopes``: one for each, in the reply to a ``scoped`` ClaimFree."""

    attributes: list[Attributes]
    leased: bool = False
    scopes: list[Scope] = msgspec.field(default_factory=list)


class Contents(Message):
    """Small files with their content. The payload has their bytes, one file after the other, with
    ``lengths`` of each. The rest of a file is zeros."""

    attributes: list[Attributes]
    lengths: list[int]
    leased: bool = False


@method(0x0174)
class GetContents(Request[Contents]):
    """The content of these files, as far as it is stored in their inodes and can be promised at
    once. At most CONTENTS_MAX."""

    inodes: list[int]


@method(0x0173)
class ClaimFree(Request[Nodes]):
    """Request exclusive promises for those of these inodes that no other session uses.

    It takes effect at once and recalls nothing. At most CONFIRMED_MAX. If the reply says
    ``leased``, it has the attributes of the inodes that were promised. Inodes that a Claim with
    the same ``scoped`` would call ``limited`` are omitted.
    """

    inodes: list[int]
    scoped: bool = False


@method(0x0172)
class Confirm(Request[Nodes]):
    """Renew the promises for these inodes, with their current attributes.

    It is for a session that had the promises on another connection, or knows the inodes from an
    earlier mount. At most CONFIRMED_MAX. Deleted inodes, and those that cannot be promised at once,
    are omitted.
    """

    inodes: list[int]


class Downgraded(Message):
    """``kept``: the inodes that stay promised exclusively, as far as they were."""

    kept: list[int]


@method(0x0175)
class Downgrade(Request[Downgraded]):
    """Metaserver to client: exclusive promises that are not in use are shared ones from now on.

    It comes before a snapshot. So a mount that has made many files keeps its caches, and only what
    it is working on must be recalled.
    """
