"""One consistency mode of a mount: its vfs, and the driver's state that its handlers share."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.messages.referrals import InMember
from ..servers.maybe_awaitable import MaybeAwaitable
from ..takeover_record import ModeRecord
from ..vfs.interface import FileSystem, Known, TimedCaches
from .callers import Callers
from .dispatch import Dispatcher, Table
from .foreign_pages import ForeignPages
from .invalidation import KernelCoherence
from .mappings import Mappings
from .moved_directories import MovedDirectories
from .nodeids import INODE_MASK, mode_of, node_in
from .notifications import KernelNotifier
from .openers import Openers
from .owners import Owners
from .passthrough import Passthrough
from .protocol.opcodes import ROOT_NODE
from .pruning import Pruner
from .st_ino import Numbering, st_ino_of


class OtherModes(Protocol):
    """The modes of a mount that has per-directory modes (`directory_modes.py`)."""

    by_number: dict[int, ServedMode]

    def cross(
        self, current: ServedMode, parent: int, name: bytes, known: Known
    ) -> MaybeAwaitable[Known]:
        """The reply to a lookup that has found a referral, or a directory with its own mode."""
        ...


class Member(Protocol):
    """What a mode has in addition if it is of a member cluster (`member_roots.py`)."""

    cluster: str

    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """Replaces that of the vfs."""
        ...

    def describe(self, inode: int) -> InMember:
        """The value of MEMBER_XATTR."""
        ...

    def guard(self, table: Table) -> None:
        """Adapt the table of operations."""
        ...


class SeenDirectories:
    """The last attributes of the directories that the kernel has, in a mode without leases.

    An open directory that another mount has removed shows a link count of 0. The vfs of such a mode
    retains the attributes for that only with a handle.
    """

    def __init__(self) -> None:
        self.attributes: dict[int, Attributes] = {}

    def note(self, known: Known) -> Known:
        """Record attributes that the kernel receives, and return them."""
        if known.attributes.kind is Kind.DIRECTORY:
            self.attributes[known.attributes.inode] = known.attributes
        return known


class ServedMode:
    """The components of one mode. A component that the mode does not need is None."""

    def __init__(
        self,
        vfs: FileSystem,
        caches: KernelNotifier,
        dispatcher: Dispatcher,
        *,
        modes: OtherModes | None = None,
        leases: bool = False,
        session_semantics: bool = False,
        number: int = 0,
        numbering: Numbering = st_ino_of,
        passthrough: Passthrough | None = None,
        opens_directories: bool = True,
        is_immutable: bool = False,
        callers: Callers | None = None,
    ) -> None:
        """``leases`` and ``session_semantics`` come from the ``Mode``. ``number`` is encoded in the
        node ids, and is 0 for the mount's own mode. Without ``modes``, those of directories are
        ignored. ``opens_directories``: the kernel sends OPENDIR. ``is_immutable``: the vfs shows a
        snapshot, and the kernel sends no OPEN."""
        self.opens_directories = opens_directories
        self.is_immutable = is_immutable
        self.directories = None if opens_directories or leases else SeenDirectories()
        self.vfs = vfs
        self.caches = caches
        self.session_semantics = session_semantics
        self.number = number
        self.mode = ""
        """The name of the consistency mode, once the mode is served."""
        self.member: Member | None = None
        self.dispatcher = dispatcher
        self.numbering = caches.numbering = numbering
        self.passthrough = passthrough
        self.mappings = Mappings(caches)
        self.foreign_pages = ForeignPages(vfs, self.mappings, passthrough)
        self.openers = Openers()
        self.timed: TimedCaches | None = None
        self._pruner = Pruner(caches, dispatcher)
        self.owners = Owners(vfs, self._limit_inodes)
        self.callers = callers or Callers()
        self.coherence: KernelCoherence | None = None
        if leases:
            self.coherence = caches.leases = KernelCoherence(
                caches, self.callers, dispatcher, is_immutable=is_immutable
            )
        self.cached_opens = vfs.cached_opens if leases and not number else None
        if self.cached_opens is not None:
            dispatcher.postponed.watch(self.cached_opens)
        barriers = None if self.coherence is None else self.coherence.barriers
        self.moved_directories = MovedDirectories(dispatcher, barriers)
        self.modes = modes
        self.named_by: dict[int, KernelCoherence] = {}
        """The topmost directories of this mode, each with the coherence state of the mode that
        contains its name."""

    def use(self, vfs: FileSystem) -> None:
        """Replace the vfs of a mode that has had no client."""
        self.vfs, self.owners = vfs, Owners(vfs, self._limit_inodes)

    def _limit_inodes(self) -> None:
        # Only the records of the coherence include the inodes that a predecessor has sent.
        coherence = self.coherence
        self._pruner.limit(self.owners.inodes if coherence is None else coherence.records)

    def mount_wide(self, inode: int) -> int:
        """The mount-wide number of an inode of this mode (`nodeids.py`)."""
        return node_in(self.dispatcher.clusters.get(self.number, 0), inode)

    def use_page_cache(self) -> None:
        """Adapt to a kernel that cannot map a file that is open for direct I/O."""
        self.mappings.through_pages = True
        self.foreign_pages.are_possible = self.session_semantics
        if self.coherence is not None:
            self.coherence.uncached = self.mappings.files

    def with_node(self, known: Known) -> Known:
        """An entry reply with the inode's node in this mode. Mode 0 needs no call."""
        if self.directories is not None:
            self.directories.note(known)
        return replace(known, node=node_in(self.number, known.attributes.inode))

    def second_inode(self, node: int) -> int:
        """The inode of a node among the arguments of a request. Raises CROSS_DEVICE if the node is
        served in another mode."""
        if mode_of(node) != self.number:
            raise TideError(
                Code.CROSS_DEVICE, "the two directories differ in their mode or cluster"
            )
        return self.dispatcher.root if node == ROOT_NODE else node & INODE_MASK

    def count_lookup(self, inode: int) -> None:
        """Record a lookup that no handler has answered, and whose reply the kernel may not
        cache."""
        for coherence in (self.coherence, self.named_by.get(inode)):
            if coherence is not None:
                coherence.count_lookup(inode)

    def forget(self, inodes: Sequence[tuple[int, int]]) -> None:
        """Report the number of lookups that the kernel has dropped for each inode."""
        self.vfs.forget(inodes)
        for inode, _ in inodes:
            self.moved_directories.forget(inode)
            self.owners.forget(inode)
        if self.coherence is not None:
            self.coherence.forgotten(inodes)
        if self.directories is not None:
            for inode, _ in inodes:
                self.directories.attributes.pop(inode, None)
        for inode, count in inodes if self.named_by else ():
            outer = self.named_by.get(inode)
            if outer is not None:
                outer.forgotten([(inode, count)])
                if not outer.cached.may_have(inode):
                    del self.named_by[inode]

    def forget_nodes(self, nodes: Sequence[tuple[int, int]]) -> None:
        """Like ``forget``, for nodes of any mode."""
        modes = {self.number: self} if self.modes is None else self.modes.by_number
        for number, served in modes.items():
            served.forget([(node & INODE_MASK, n) for node, n in nodes if mode_of(node) == number])

    def undo_lookup(self, known: Known) -> None:
        """Undo a lookup that the kernel did not count."""
        self.forget_nodes([(known.node or known.attributes.inode, 1)])

    # --- takeover

    async def wait_replies_processed(self) -> None:
        """Wait until the threads have processed all replies that an invalidation would wait for."""
        if self.coherence is not None:
            await self.coherence.replies.wait_all()

    def export(self, numbers: Mapping[KernelCoherence | None, int]) -> ModeRecord:
        """The state, for a successor. ``numbers``: the number of the mode of each coherence."""
        return ModeRecord(
            self.mode,
            None if self.coherence is None else self.coherence.export(),
            self.mappings.export(),
            self.caches.nodes.export(),
            {inode: numbers[outer] for inode, outer in self.named_by.items()},
            [] if self.directories is None else [*self.directories.attributes.values()],
            self.openers.by_handle,
            [] if self.timed is None else self.timed.export(),
            self.number,
            "" if self.member is None else self.member.cluster,
            self.foreign_pages.export(),
        )

    def inherit(self, mode: ModeRecord, by_number: Mapping[int, ServedMode]) -> None:
        """Adopt the state of a predecessor. ``by_number``: all modes of the mount."""
        if self.coherence is not None and mode.coherence is not None:
            self.coherence.inherit(mode.coherence)
        self.mappings.inherit(mode.mappings)
        self.foreign_pages.inherit(mode.foreign_pages)
        if self.timed is not None:
            self.timed.add(mode.timed)
        for handle, (inode, thread) in mode.openers.items():
            self.openers.opened(handle, inode, thread)
        self.caches.nodes.inherit(mode.variants)
        for inode, number in mode.named_by.items():
            if (outer := by_number[number].coherence) is not None:
                self.named_by[inode] = outer
        if self.directories is not None:
            self.directories.attributes = {
                attributes.inode: attributes for attributes in mode.seen_directories
            }
