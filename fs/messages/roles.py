"""Requests about the role of a volume among its copies in several clusters
(`docs/design/mirrors.md`)."""

from .base import Done, Message, Request, method
from .meta import Change
from .referrals import Blockers
from .volumes import OtherCluster, Role


@method(0x0188)
class SetRole(Change[Done]):
    """Give a volume a role, once the buffered changes of all clients have arrived. The sending
    session becomes the *keeper* of a standby. IN_USE: the volume is moving.

    A chunkserver accepts the writes that the leader has granted until the volume's next snapshot.
    """

    root: int
    role: Role


@method(0x0189)
class NoteCopies(Change[Done]):
    """Replace ``Volume.partner`` and ``Volume.rival``."""

    root: int
    partner: OtherCluster | None
    rival: OtherCluster | None


@method(0x018A)
class FindWriters(Request[Blockers]):
    """Find the files of a volume that are open for writing or locked, for a warning. Nothing
    prevents further ones."""

    root: int


class AccessRoots(Message):
    """Live directories, by inode."""

    directories: list[int]


@method(0x018B)
class ListAccessRoots(Request[AccessRoots]):
    """List the directories of a volume, except its root, to which an access is limited."""

    root: int
