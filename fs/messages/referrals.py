"""Referrals to volumes of other clusters, and moves of volumes (`docs/design/referrals.md`)."""

from enum import IntEnum

from .base import Done, Message, Notice, Request, method
from .meta import Change
from .volumes import VolumeState

MOVE_ID_BYTES = 16
COPY_ENDING = ".incoming"
STATE_ENDING = ".migration"
"""Of the names of the two volumes that a migration creates in its target."""
MEMBER_XATTR = b"user.tidefs.member"
"""Below a referral, a mount shows an ``InMember`` in this attribute."""


class Contact(Message):
    """How a cluster is reached. ``addresses``: of its metaservers. ``directory``: its cluster
    directory, through which its owner reaches it on that machine; may be empty. ``is_secured``:
    whether it had TLS ports when the contact was recorded."""

    cluster: str
    addresses: list[str]
    is_secured: bool
    directory: str = ""

    @property
    def name(self) -> str:
        """A SOURCE for commands and messages."""
        remote = [
            address.removeprefix("tcp:") for address in self.addresses if address.startswith("tcp:")
        ]
        return ",".join(remote) or self.directory or ",".join(self.addresses)


class Location(Message):
    """The volume of a cluster whose root is the inode ``root``. Its name is only for messages."""

    contact: Contact
    volume: str
    root: int

    @property
    def key(self) -> tuple[str, int]:
        """What identifies the volume among those of all clusters."""
        return self.contact.cluster, self.root


class InMember(Message):
    """An inode of a member cluster, as a mount describes it. The st_ino of a live inode there is
    ``first_st_ino`` plus its number, but that of a linked root is among ``referrals``."""

    contact: Contact
    inode: int
    first_st_ino: int
    referrals: list[int]


class Referral(Message):
    """``name``: that of the volume in the home cluster. ``epoch``: see ``referral_epoch``."""

    name: str
    epoch: int
    location: Location


@method(0x0D00)
class GetReferral(Request[Referral]):
    """Read the location of a referral. STALE_HANDLE with ``is_moved``: it is none any more."""

    inode: int


@method(0x0D01)
class LinkVolume(Change[Done]):
    """Create a referral, as ``CreateVolume`` creates a volume. Clients show ``mode``, ``uid`` and
    ``gid`` while the member cluster is unreachable. ``MountVolume`` and ``RemoveVolume`` apply."""

    name: str
    parent: int
    entry: bytes
    mode: int
    uid: int
    gid: int
    location: Location


@method(0x0D02)
class SetContact(Change[Done]):
    """Change the addresses in a referral. INVALID for another cluster."""

    root: int
    contact: Contact


# --- to the coordinator of a move ----------------------------------------------------------------


class Phase(IntEnum):
    """The state of a move in the home cluster."""

    OPEN = 0
    COMMITTED = 1
    RELEASED = 2
    DONE = 3
    ABORTED = 4


class MoveProgress(Message):
    """The phase of a move, and the votes."""

    phase: Phase = Phase.OPEN
    has_source_voted: bool = False
    has_target_voted: bool = False


class Move(Message):
    """``root``: the volume or referral at the path when the move began. ``number``: the index of
    its first entry. ``history``: the term of the home cluster's last recovery at that time."""

    id: bytes
    number: int
    name: str
    root: int
    source: Location
    target: Location
    began_ns: int
    history: int
    progress: MoveProgress


class Moves(Message):
    """The unfinished moves and the last finished ones, the oldest first."""

    moves: list[Move]


@method(0x0D03)
class BeginMove(Change[Done]):
    """Open the move of the volume or referral ``root``. ``id``: MOVE_ID_BYTES random bytes.
    ``target``: a detached volume, which gets the name ``target.volume`` in the end. IN_USE: another
    move is open. STALE_HANDLE: ``source`` is not the current location."""

    id: bytes
    root: int
    source: Location
    target: Location


@method(0x0D04)
class KeepMove(Request[MoveProgress]):
    """Postpone the abort of an open move by MOVE_SILENCE_MS."""

    id: bytes


@method(0x0D05)
class AbortMove(Change[MoveProgress]):
    """Abort a move, unless it is committed."""

    id: bytes


@method(0x0D06)
class ListMoves(Request[Moves]):
    """List the moves that this cluster coordinates."""


@method(0x0D07)
class ReportMove(Request[MoveProgress]):
    """From a participant, which needs no identity: the logged state of its volume; None: it has not
    joined yet. The reply may wait briefly for the next phase."""

    id: bytes
    cluster: str
    root: int
    state: VolumeState | None


# --- to the participants -------------------------------------------------------------------------


class Coordinator(Message):
    """A move and its home cluster. ``authority``: that cluster's certificates, if it has any."""

    id: bytes
    contact: Contact
    authority: bytes


class Use(IntEnum):
    """How a client uses an inode that cannot move."""

    WRITING = 0
    LOCKED = 1
    MOUNTED = 2
    """It is the root of a mount."""
    OPEN = 3
    """The client cannot say whether it writes, because it is unreachable."""
    READING = 4
    """A file that is open for reading, mapped or executed, or an open directory."""
    JUST_OPENED = 5
    """The client has opened the file within MOVE_QUIET_MS, so a program is at work."""
    HOARDED = 6
    LOGGED = 7
    """The offline log of the client has a change of it."""
    LEASED = 8
    """The root of a volume in which a silent session had write leases."""


class Blocker(Message):
    """One reason why a volume was not frozen."""

    use: Use
    inode: int
    host: str
    pid: int


class Blockers(Message):
    """Some of ``count`` blockers. If there is none, the volume is frozen."""

    blockers: list[Blocker]
    count: int


@method(0x0D08)
class FreezeVolume(Request[Blockers]):
    """Make the source vote. ``force`` ignores blockers. May be repeated. ``counts_all_uses``: the
    uses from READING on are blockers too.

    IN_USE: this cluster cannot reach the home. INVALID: the move is not open, or another volume
    is mounted in this one.
    """

    root: int
    coordinator: Coordinator
    force: bool
    counts_all_uses: bool = False


@method(0x0D09)
class PrepareVolume(Request[Done]):
    """Make the target vote: the volume equals the frozen source, and has its settings. It is
    renamed to ``name`` when it becomes active. Errors as for ``FreezeVolume``."""

    root: int
    coordinator: Coordinator
    name: str


@method(0x0D0A)
class ReopenVolume(Change[Done]):
    """Make the retained copy of a moved volume readable again, as a retired volume. A volume
    whose move is unfinished needs ``force``, and becomes active: two clusters may then accept
    writes."""

    root: int
    force: bool


# --- between the source and its clients ----------------------------------------------------------


@method(0x0D0B)
class VolumeSwitching(Notice):
    """Leader to client: send ``CheckOpen`` before each open."""


class Writers(Message):
    """``open``: the inodes that are open for writing, and the directories of creations in progress.
    ``unsent``: the files with buffered data. ``root``: that of the mount, or 0.

    Only if the request names a volume: ``reading`` has the other open files and the open
    directories. ``hoarded`` and ``logged`` are each one inode of that volume, or 0.
    """

    open: list[int]
    unsent: list[int]
    root: int
    reading: tuple[int, ...] = ()
    hoarded: int = 0
    logged: int = 0


@method(0x0D0C)
class ListWriters(Request[Writers]):
    """Leader to client. Implies ``VolumeSwitching``. ``volume``: the root of a volume whose other
    users are wanted too, or 0."""

    volume: int = 0


class OpenChecked(Message):
    """``is_switching``: later opens must be checked too."""

    may_open: bool
    is_switching: bool


@method(0x0D0D)
class CheckOpen(Request[OpenChecked]):
    """Ask whether a file may be opened, or created in a directory. With ``waits``, the leader
    delays its answer, and then refuses with BUSY. STALE_HANDLE: the volume has moved."""

    inode: int
    writes: bool
    waits: bool
