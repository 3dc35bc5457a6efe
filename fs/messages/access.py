"""Who may use the cluster, and how a machine gets an identity there (method numbers 0x06..)."""

import msgspec

from .base import Done, Message, Request, method
from .hello import METASERVER
from .meta import Change

ANY_USER = -1
OWNER = 0
"""The number of who has the authority's key: nobody can take that access away."""


class Access(Message):
    """One machine that may use the cluster, and what it may do there. ``number`` is in its
    certificate.

    ``volume``: the inode of the only volume that it may use; 0: the whole tree. A negative
    number is the negated inode of the only directory that it may use. Releases before 0.3 take that
    for a volume without inodes, whereas they could not read a further field.

    ``uid`` and ``groups``: the user that it acts as; ANY_USER: it may act as anybody, also as root.

    ``servers``: role and id of each server that it may have.

    ``until_s``: the time of day when that ends; 0: never. ``token``: the SHA-256 of the secret with
    which it gets its identity; empty: it has one.
    """

    number: int
    name: str
    until_s: int = 0
    token: bytes = b""
    volume: int = 0
    read_only: bool = False
    uid: int = ANY_USER
    groups: list[int] = msgspec.field(default_factory=list)
    servers: list[tuple[str, int]] = msgspec.field(default_factory=list)

    @property
    def is_limited(self) -> bool:
        """Whether the servers look at each of its requests."""
        return bool(self.volume) or self.read_only or self.uid != ANY_USER

    @property
    def directory(self) -> int:
        """The directory to whose subtree the machine is limited; 0: none."""
        return max(0, -self.volume)

    @property
    def root(self) -> int:
        """The volume root or directory that the machine sees as the root; 0: the whole tree."""
        return abs(self.volume)

    @property
    def is_limited_by_path(self) -> bool:
        """Whether the rights of the machine depend on the ancestors of an inode."""
        return bool(self.directory) or self.uid != ANY_USER

    @property
    def is_owner(self) -> bool:
        """Whether it may let others in. A metaserver can anyway: it has the authority's key."""
        return self.number == OWNER or any(role == METASERVER for role, _ in self.servers)


class Accesses(Message):
    """All of them, by name."""

    accesses: list[Access]


@method(0x0601)
class GetAuthority(Request["AuthorityIs"]):
    """Ask for the authority before anything secret is said. Any metaserver answers it to anybody,
    and Enrol as well."""


class AuthorityIs(Message):
    """The certificate of the cluster's authority, in PEM. A token names it by its fingerprint."""

    certificate: bytes


@method(0x0602)
class Enrol(Request["Enrolled"]):
    """Use a token. ACCESS_DENIED when it was used, or is not known. ``public_key``: in PEM; the
    private one never leaves the machine."""

    secret: bytes
    public_key: bytes


class Enrolled(Message):
    """``certificate``: the identity of the machine, in PEM. ``volume``: ``Access.root``. The
    rest: see ``Access``."""

    cluster: str
    certificate: bytes
    volume: int = 0
    read_only: bool = False
    servers: list[tuple[str, int]] = msgspec.field(default_factory=list)


class Identified(Message):
    """``certificate``: the identity of the server, in PEM."""

    certificate: bytes


@method(0x0606)
class Identify(Request[Identified]):
    """A machine wants an identity for its server with this role. ``public_key``: as in Enrol.

    ``server``: one of its ``Access.servers``; 0: the last one with this role.
    """

    role: str
    public_key: bytes
    server: int = 0


# --- from the owner of the cluster ---------------------------------------------------------------


@method(0x0603)
class ListAccess(Request[Accesses]):
    """All machines that may use the cluster."""


@method(0x0604)
class AddAccess(Change[Done]):
    """Let a machine in. If one of this name has access, that ends, as by RemoveAccess.

    An access that differs only in ``servers`` from the present one changes these.
    """

    access: Access


@method(0x0605)
class RemoveAccess(Change[Done]):
    """Let a machine in no more. NO_ENTRY when there is none of this name; IN_USE while it has a
    metaserver that is a member of the group."""

    name: str
